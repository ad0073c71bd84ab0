// The chart series of one resource, loaded once and then updated incrementally.

import { signal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { failureWords, get, query } from "../api/client.ts";
import type { Column, Series, StatsRange } from "../api/types.ts";
import { clock } from "./clock.ts";

export const RANGES = [
  { value: "1m", label: "1 min", ms: 60_000 },
  { value: "5m", label: "5 min", ms: 300_000 },
  { value: "15m", label: "15 min", ms: 900_000 },
  { value: "1h", label: "1 h", ms: 3_600_000 },
  { value: "6h", label: "6 h", ms: 21_600_000 },
] as const;
export type Range = (typeof RANGES)[number]["value"];

export interface History {
  stepMs: number;
  endMs: number;
  sinceMs: number;
  series: Series;
}

/** Returns true if the node started within the range, so that it knows only the end. */
export function startsLate({ series, stepMs, endMs, sinceMs }: History): boolean {
  return sinceMs > endMs - series.queue_depth.length * stepMs;
}

function joinColumn(old: Column, fresh: Column, length: number): Column {
  const joined = fresh.length >= length ? fresh : [...old, ...fresh];
  return joined.slice(-length);
}

const COLUMNS = [
  "queue_depth",
  "held",
  "granted",
  "released",
  "rejected",
  "rejected_as_budget",
  "expired",
  "wait_p50_ms",
  "wait_p99_ms",
  "throttled",
  "load_reserved",
  "load_used",
] as const;

/**
 * Appends the buckets of `fresh` to `old`, keeping its length. Returns null if there is a gap between them.
 */
export function join(old: History, fresh: History, length: number): History | null {
  const count = fresh.series.queue_depth.length;
  if (old.stepMs !== fresh.stepMs || fresh.endMs - count * fresh.stepMs !== old.endMs) return null;

  const series = { ...fresh.series };
  for (const name of COLUMNS)
    series[name] = joinColumn(old.series[name] ?? [], fresh.series[name] ?? [], length);
  for (const field of ["utilization", "quota_utilization"] as const) {
    const limits = Object.entries(fresh.series[field] ?? {}).map(([name, column]) => {
      // A newly added limit has no history.
      const before = old.series[field]?.[name] ?? old.series.queue_depth.map(() => null);
      return [name, joinColumn(before, column, length)];
    });
    if (limits.length > 0) series[field] = Object.fromEntries(limits);
  }
  return { ...fresh, series };
}

class HistoryReader {
  readonly history = signal<History | null>(null);
  readonly error = signal<string | null>(null);
  /** True once the server is known to have no series for the resource. */
  readonly unknown = signal(false);

  #timer: ReturnType<typeof setTimeout> | undefined;
  #stop = new AbortController();

  constructor(
    readonly name: string,
    readonly range: Range,
    readonly region: string | undefined,
  ) {}

  start(): void {
    void this.#round();
  }

  close(): void {
    this.#stop.abort();
    clearTimeout(this.#timer);
  }

  async #round(): Promise<void> {
    if (!document.hidden) await this.#read().catch((error: unknown) => this.#fail(error));
    const step = this.history.value?.stepMs ?? 1_000;
    if (!this.#stop.signal.aborted) this.#timer = setTimeout(() => void this.#round(), Math.max(2_000, step));
  }

  #fail(error: unknown): void {
    if (!this.#stop.signal.aborted) this.error.value = failureWords(error);
  }

  async #read(): Promise<void> {
    const old = this.history.value;
    const fresh = await this.#fetch(old?.endMs ?? null);
    this.error.value = null;
    this.unknown.value = fresh === null;
    if (!fresh) return;
    if (fresh.series.queue_depth.length === 0) return;

    const joined = old ? join(old, fresh, old.series.queue_depth.length) : fresh;
    // Reload everything after a gap, which a long-hidden tab or a different node can cause.
    this.history.value = joined ?? (await this.#fetch(null));
  }

  async #fetch(afterMs: number | null): Promise<History | null> {
    const path = `/v1/stats${query({
      range: this.range,
      resource: [this.name],
      region: this.region,
      after_ms: afterMs,
    })}`;
    const stats = await get<StatsRange>(path, this.#stop.signal);
    clock.note(stats.end_ms);
    const series = stats.resources[this.name];
    if (!series) return null;
    return { stepMs: stats.step_ms, endMs: stats.end_ms, sinceMs: stats.since_ms, series };
  }
}

/** Follows the history of a resource while the component is mounted. */
export function useHistory(name: string, range: Range, region: string | undefined): HistoryReader {
  const reader = useMemo(() => new HistoryReader(name, range, region), [name, range, region]);
  useEffect(() => {
    reader.start();
    return () => reader.close();
  }, [reader]);
  return reader;
}
