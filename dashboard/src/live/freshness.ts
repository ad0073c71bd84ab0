// Decides whether a page is current, by one rule for all pages.
//
// Everything that a page keeps up to date is a source: a poll, or an event stream. A source is old while its
// last read has failed, or its next result is overdue. The page is old while any of its sources is.

import { computed, type ReadonlySignal, signal } from "@preact/signals";

export type Freshness =
  /** Nothing has been read yet. */
  | { state: "connecting" }
  | { state: "live" }
  /** `readAt` is the time of the last result, and `since` the time at which it became old. */
  | { state: "old"; readAt: number; since: number; why: string };

/** Null while the source shows nothing, because its own error takes the place of its figures. */
type Source = ReadonlySignal<Freshness | null>;

const sources = signal<Source[]>([]);

/** Counts a source until the returned function is called. */
export function addSource(source: Source): () => void {
  sources.value = [...sources.peek(), source];
  return () => {
    sources.value = sources.peek().filter((other) => other !== source);
  };
}

/** The worst state of the page's sources. Null for a page without any. */
export const freshness = computed<Freshness | null>(() => {
  const all = sources.value.flatMap((source) => source.value ?? []);
  const old = all.filter((one) => one.state === "old").sort((a, b) => a.readAt - b.readAt);
  return old[0] ?? all.find(({ state }) => state === "connecting") ?? all[0] ?? null;
});
