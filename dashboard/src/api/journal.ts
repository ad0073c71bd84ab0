// Reads past events from a node's journal, by resuming the event stream at an earlier log index.

import { createParser } from "eventsource-parser";
import { HEADERS_MS, query, send, within } from "./client.ts";
import { parse } from "./events.ts";
import type { LogEvent } from "./types.ts";

/** The stream does not mark the end of the journal, so this much silence counts as the end. */
const QUIET_MS = 1_000;

export interface JournalRange {
  resource: string;
  group: string;
  /** The first and the last log index. */
  from: number;
  to: number;
}

/** Reports the retained events of a range in order. Returns true if the journal has no older ones. */
export async function readJournal(
  { resource, group, from, to }: JournalRange,
  onEvent: (event: LogEvent) => void,
  signal: AbortSignal,
): Promise<boolean> {
  const done = new AbortController();
  let exhausted = from <= 1;
  const parser = createParser({
    onEvent: (message) => {
      if (message.event === "gap") exhausted = true;
      const event = parse(message.data);
      if (!event) return;
      if (event.log_index <= to) onEvent(event);
      if (event.log_index >= to) done.abort();
    },
  });

  const request = send(`/v1/events${query({ resource, region: group })}`, {
    headers: { Accept: "text/event-stream", "Last-Event-ID": `${group}:${Math.max(1, from)}:0` },
    signal: AbortSignal.any([signal, done.signal]),
  });
  const response = await within(HEADERS_MS, request, () => done.abort());
  if (!response.ok || !response.body) return true;

  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  while (!done.signal.aborted) {
    const read = reader.read().catch(() => ({ value: undefined }));
    const { value } = await within(QUIET_MS, read, () => done.abort());
    if (value === undefined) break;
    parser.feed(value);
    // A message without data reports progress while only other resources have events.
    const progress = /^id: [^:]+:(\d+):0$/m.exec(value)?.[1];
    if (!value.includes("data:") && Number(progress) > to) done.abort();
  }
  return exhausted;
}
