// The event stream. It uses fetch, because EventSource cannot send an Authorization header.

import { createParser, type EventSourceMessage } from "eventsource-parser";
import { parseEscaped } from "../words/escape.ts";
import { Backoff } from "./backoff.ts";
import { ApiError, failureWords, query, refuse, send } from "./client.ts";
import { type Slot, TabSlot } from "./slots.ts";
import type { LogEvent } from "./types.ts";

export type Link =
  | { state: "connecting" }
  | { state: "live" }
  | { state: "lost"; since: number; why: string };

export interface StreamOptions {
  resources?: string[];
  region?: string | undefined;
  onEvent: (event: LogEvent) => void;
  /** Called at the start, and whenever state derived from earlier events is stale and must be reloaded. */
  onReread: (why: "start" | "gap" | "lagged") => void;
  /** Receives the log index of each group after which a new stream begins. */
  onStart?: (at: Record<string, number>) => void;
  onLink: (link: Link) => void;
}

/** The server sends a keepalive comment every 15 s. A stream that misses two of them is dead. */
const SILENCE_MS = 35_000;

/** The delay after the server drops a slow reader, which an immediate reconnect would not help. */
const LAGGED_PAUSE_MS = 1_000;

/** A tab without a slot stays connected for `POLL_OPEN_MS`, and resumes after `POLL_PAUSE_MS`. */
const POLL_OPEN_MS = 300;
const POLL_PAUSE_MS = 2_000;
const SLEEP_MS = 60_000;

const LIVE: Link = { state: "live" };

interface Host {
  fetch: typeof fetch;
  pause: (ms: number, signal: AbortSignal) => Promise<void>;
  backoff: Backoff;
  slot: Slot;
}

function pause(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      clearTimeout(timer);
      removeEventListener("online", done);
      resolve();
    };
    const timer = setTimeout(done, ms);
    addEventListener("online", done);
    signal.addEventListener("abort", done, { once: true });
  });
}

export class EventStream {
  #stop = new AbortController();
  #lastId = "";
  #lagged = false;
  #restart: "start" | "lagged" = "start";
  #lostSince: number | null = null;
  #wake: (() => void) | null = null;
  #attempt: AbortController | null = null;
  /** True from a deliberate disconnect until the stream has resumed. */
  #yielded = false;

  constructor(
    private readonly options: StreamOptions,
    private readonly host: Host = {
      fetch: (...args) => fetch(...args),
      pause,
      backoff: new Backoff(),
      slot: new TabSlot(),
    },
  ) {}

  /** Runs until the stream is closed. */
  async run(): Promise<void> {
    const { onLink } = this.options;
    onLink({ state: "connecting" });

    const { slot } = this.host;
    const leave = slot.join(() => (this.#wake ? this.#wake() : this.#yield()));

    while (!this.#stop.signal.aborted) {
      if (slot.mode === "sleep") {
        // Reading everything again is cheaper than replaying a long absence.
        this.#lastId = "";
        await this.#pauseOrWake(SLEEP_MS);
        continue;
      }
      const resumes = this.#yielded && this.#lastId !== "";
      this.#yielded = false;
      const why = await this.#connect(resumes).catch((error: unknown) => this.#failed(error));
      if (this.#stop.signal.aborted) break;
      if (this.#yielded) {
        if (slot.mode === "poll") await this.#pauseOrWake(POLL_PAUSE_MS);
        continue;
      }
      if (this.#lagged) {
        await this.#pauseOrWake(LAGGED_PAUSE_MS);
        continue;
      }
      this.#lostSince ??= Date.now();
      onLink({ state: "lost", since: this.#lostSince, why });
      await this.#pauseOrWake(this.host.backoff.next());
    }
    leave();
  }

  close(): void {
    this.#stop.abort();
  }

  /** Frees the connection without reporting a lost link. */
  #yield(): void {
    this.#yielded = true;
    this.#attempt?.abort();
  }

  #failed(error: unknown): string {
    // The resume point may be one that this server does not understand.
    if (error instanceof ApiError && error.status === 400 && this.#lastId) this.#lastId = "";
    return failureWords(error);
  }

  async #pauseOrWake(ms: number): Promise<void> {
    const early = new AbortController();
    const end = () => early.abort();
    this.#wake = end;
    this.#stop.signal.addEventListener("abort", end, { once: true });
    await this.host.pause(ms, early.signal);
    this.#stop.signal.removeEventListener("abort", end);
    this.#wake = null;
  }

  /** Runs one connection, and returns why it ended. `resumes` means that it continues after `#yield`. */
  async #connect(resumes: boolean): Promise<string> {
    const attempt = new AbortController();
    const isNew = this.#lastId === "";
    this.#attempt = attempt;
    let poll: ReturnType<typeof setTimeout> | undefined;
    const end = () => attempt.abort();
    this.#stop.signal.addEventListener("abort", end, { once: true });
    let watch = setTimeout(end, SILENCE_MS);
    try {
      const response = await this.#open(attempt.signal);
      if (!response.ok || !response.body) return await refuse(response);
      this.#opened();
      if (this.host.slot.mode === "poll") poll = setTimeout(() => this.#yield(), POLL_OPEN_MS);

      const parser = createParser({ onEvent: (message) => this.#message(message, resumes, isNew) });
      const reader = response.body.getReader();
      const decoder = new TextDecoder();
      while (!this.#lagged) {
        const { done, value } = await reader.read();
        if (done) break;
        clearTimeout(watch);
        watch = setTimeout(end, SILENCE_MS);
        parser.feed(decoder.decode(value, { stream: true }));
      }
      return "The node closed the stream.";
    } finally {
      clearTimeout(watch);
      clearTimeout(poll);
      this.#stop.signal.removeEventListener("abort", end);
      attempt.abort();
    }
  }

  #open(signal: AbortSignal): Promise<Response> {
    const { resources, region } = this.options;
    const more: Record<string, string> = { Accept: "text/event-stream" };
    if (this.#lastId) more["Last-Event-ID"] = this.#lastId;
    const path = `/v1/events${query({ resource: resources ?? "", region })}`;
    return send(path, { headers: more, signal }, this.host.fetch);
  }

  #opened(): void {
    this.host.backoff.reset();
    this.#lostSince = null;
    this.#restart = this.#lagged ? "lagged" : "start";
    this.#lagged = false;
    this.options.onLink(LIVE);
  }

  #message(message: EventSourceMessage, resumes: boolean, isNew: boolean): void {
    if (this.#lagged) return;
    if (message.event === "lagged") {
      // The server closes the stream; the next one starts from now.
      this.#lagged = true;
      this.#lastId = "";
      return;
    }
    if (message.id) this.#lastId = message.id;
    if (message.event === "ready") {
      // No event is missed from here on, so state that is loaded now has no gap before the next event.
      if (!resumes) this.options.onReread(this.#restart);
      if (isNew) this.options.onStart?.(JSON.parse(message.data).at);
      return;
    }
    if (message.event === "gap") {
      this.options.onReread("gap");
      return;
    }
    const event = parse(message.data);
    if (event) this.options.onEvent(event);
  }
}

/** Parses an event. Returns null for anything else, because a newer server may send unknown messages. */
export function parse(data: string): LogEvent | null {
  try {
    const event = parseEscaped(data) as LogEvent;
    return typeof event.kind === "string" ? event : null;
  } catch {
    return null;
  }
}
