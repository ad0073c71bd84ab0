// The chart series of one resource, loaded once and then updated incrementally.

import { useEffect, useMemo } from "preact/hooks";
import { get, query } from "../api/client.ts";
import type { Column, Series, StatsRange } from "../api/types.ts";
import { isLong, type Range, rangeOf, type Span } from "../words/chart-query.ts";
import { clock } from "./clock.ts";
import { POLL_MS, Poll } from "./poll.ts";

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

/** Returns the start of the first recorded bucket that ends after `fromMs`, or Infinity. */
function recordedFrom(history: History | null, fromMs: number): number {
  if (!history) return Infinity;
  const { series, stepMs, endMs } = history;
  const startMs = endMs - series.granted.length * stepMs;
  const first = series.granted.findIndex((n, i) => n !== null && startMs + (i + 1) * stepMs > fromMs);
  return first < 0 ? Infinity : startMs + first * stepMs;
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
  "timed_out",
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
  for (const field of ["quota_utilization", "quota_used"] as const) {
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
  /** `history` is null if the node has no series for the resource. */
  readonly poll: Poll<{ history: History | null }> = new Poll(
    async (signal) => {
      const { period } = this;
      const read =
        typeof period === "string" ? this.#readRange(period, signal) : this.#readSpan(period, signal);
      return { history: await read };
    },
    (value) => this.#interval(value?.history ?? null),
  );

  constructor(
    readonly name: string,
    readonly period: Range | Span,
    readonly region: string,
  ) {}

  #interval(shown: History | null): number | null {
    const { period } = this;
    // A period in the past no longer changes.
    if (typeof period !== "string" && shown && period.toMs + shown.stepMs < (shown.sampledMs ?? 0))
      return null;
    return Math.min(POLL_MS_MAX, Math.max(POLL_MS, shown?.stepMs ?? 0));
  }

  async #readRange(range: Range, signal: AbortSignal): Promise<History | null> {
    const old = isLong(range) ? null : this.poll.value.peek()?.history;
    const fresh = await this.#fetch(range, signal, old?.endMs);
    if (!old || !fresh) return fresh;
    if (fresh.series.queue_depth.length === 0) return old;
    // Reload everything after a gap, which a long-hidden tab or a different node can cause.
    return join(old, fresh, old.series.queue_depth.length) ?? this.#fetch(range, signal);
  }

  /** Reads the shortest buckets that the node has for a span. */
  async #readSpan(span: Span, signal: AbortSignal): Promise<History | null> {
    const range = rangeOf(span, clock.now());
    const fine = await this.#fetch(range, signal);
    // The first response corrects the clock, if that of the browser is wrong.
    const corrected = rangeOf(span, clock.now());
    const history = corrected === range ? fine : await this.#fetch(corrected, signal);
    const fromMs = recordedFrom(history, span.fromMs);
    if (isLong(corrected) || fromMs <= span.fromMs) return history;
    // Only the long ranges outlast a restart of the node, or the eviction of an instance.
    const coarse = await this.#fetch("24h", signal);
    const hasMore = coarse && recordedFrom(coarse, span.fromMs) + coarse.stepMs <= fromMs;
    return hasMore || fromMs >= span.toMs ? (coarse ?? history) : history;
  }

  async #fetch(range: Range, signal: AbortSignal, afterMs?: number): Promise<History | null> {
    const path = `/v1/stats${query({
      range,
      resource: [this.name],
      region: this.region,
      after_ms: afterMs,
    })}`;
    const stats = await get<StatsRange>(path, signal);
    clock.note(stats.sampled_ms ?? stats.end_ms);
    const series = stats.resources[this.name];
    return series ? historyOf(stats, series) : null;
  }
}

export interface LoadedHistory {
  history: History | null;
  /** True once the node is known to have no series for the resource. */
  isUnknown: boolean;
  error: string | undefined;
}

/** Follows the history of a resource while the component is mounted. */
export function useHistory(name: string, period: Range | Span, region: string): LoadedHistory {
  const { poll } = useMemo(
    () => new HistoryReader(name, period, region),
    [name, JSON.stringify(period), region],
  );
  useEffect(() => {
    poll.start();
    return () => poll.stop();
  }, [poll]);
  const history = poll.value.value?.history;
  return { history: history ?? null, isUnknown: history === null, error: poll.error.value?.text };
}
