// The chart series of one resource, loaded once and then updated incrementally.

import { signal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { failureWords, get, query } from "../api/client.ts";
import type { Column, Series, StatsRange } from "../api/types.ts";
import { clock } from "./clock.ts";

/** The last bucket of these ranges is still open, so they are reloaded and not extended. */
export const LONG_RANGES = [
  { value: "24h", label: "24 h" },
  { value: "7d", label: "7 d" },
  { value: "30d", label: "30 d" },
] as const;
export const RANGES = [
  { value: "1m", label: "1 min" },
  { value: "5m", label: "5 min" },
  { value: "15m", label: "15 min" },
  { value: "1h", label: "1 h" },
  { value: "6h", label: "6 h" },
  ...LONG_RANGES,
] as const;
export type Range = (typeof RANGES)[number]["value"];

/** The range of the charts, which is kept for the next resource. */
export const chartRange = signal<Range>("5m");

const POLL_MS_MIN = 2_000;
const POLL_MS_MAX = 30_000;

export interface History {
  stepMs: number;
  endMs: number;
  sinceMs: number;
  /** The end of the last sampled second, which lies within an open bucket. */
  sampledMs?: number | null | undefined;
  series: Series;
}

export function historyOf(stats: StatsRange, series: Series): History {
  const { step_ms: stepMs, end_ms: endMs, since_ms: sinceMs, sampled_ms: sampledMs } = stats;
  return { stepMs, endMs, sinceMs, sampledMs, series };
}

/** Returns true if the node's history starts within the range. */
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
  "recorded_s",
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
  for (const field of ["utilization", "quota_utilization", "quota_used"] as const) {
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
    const delay = Math.min(POLL_MS_MAX, Math.max(POLL_MS_MIN, this.history.value?.stepMs ?? 0));
    if (!this.#stop.signal.aborted) this.#timer = setTimeout(() => void this.#round(), delay);
  }

  #fail(error: unknown): void {
    if (!this.#stop.signal.aborted) this.error.value = failureWords(error);
  }

  async #read(): Promise<void> {
    const old = LONG_RANGES.some(({ value }) => value === this.range) ? null : this.history.value;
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
    clock.note(stats.sampled_ms ?? stats.end_ms);
    const series = stats.resources[this.name];
    return series ? historyOf(stats, series) : null;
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
