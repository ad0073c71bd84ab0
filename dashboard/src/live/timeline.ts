// Turns the buckets of a history into the points of its charts, and finds its gaps and peaks.

import type { Column } from "../api/types.ts";
import { binEnds, binSize, bins, type Fold, trailing } from "./bins.ts";
import type { History } from "./history.ts";

/** A line needs a few points. */
const BUCKETS_MIN = 30;
/** Rates are averaged over at least this time, as in the overview. */
const RATE_MS = 10_000;

export interface Span {
  fromMs: number;
  toMs: number;
}

export interface Peak extends Span {
  value: number;
}

export class Timeline {
  /** The number of buckets shown. The charts start where the node's history does. */
  readonly #length: number;
  /** The number of buckets in a point. */
  readonly #size: number;
  /** The index of the first shown bucket since the epoch. */
  readonly #start: number;
  /** The recorded seconds of each bucket. */
  readonly #seconds: Column;

  constructor(readonly history: History) {
    const { series, stepMs, endMs, sinceMs } = history;
    const known = Math.ceil((endMs - sinceMs) / stepMs);
    this.#length = Math.min(series.queue_depth.length, Math.max(known, BUCKETS_MIN));
    this.#size = binSize(this.#length);
    this.#start = Math.round(endMs / stepMs) - this.#length;
    this.#seconds = series.granted.map((n, i) =>
      n === null ? null : (series.recorded_s?.[i] ?? stepMs / 1_000),
    );
  }

  /** The end of each point, in Unix seconds. */
  get times(): number[] {
    return binEnds(this.#length, this.#size, this.#start, this.history.stepMs);
  }

  get pointMs(): number {
    return this.#size * this.history.stepMs;
  }

  points(column: Column, how: Fold): Column {
    return bins(column.slice(-this.#length), this.#size, this.#start, how);
  }

  /** Divides counts by the recorded time, so that a partly recorded bucket does not look like a dip. */
  rates(counts: Column, perSeconds = 1): Column {
    const seconds = this.points(this.#seconds, "sum");
    const sums = this.points(trailing(counts, Math.ceil(RATE_MS / this.history.stepMs)), "sum");
    return sums.map((sum, i) => (sum === null || !seconds[i] ? null : (sum * perSeconds) / seconds[i]));
  }

  /** Returns the latest bucket with the highest value of these columns. Null if none is above 0. */
  peak(...columns: Column[]): Peak | null {
    let peak: Peak | null = null;
    for (const i of this.#seconds.keys()) {
      const value = Math.max(0, ...columns.map((column) => column[i] ?? 0));
      if (value > 0 && value >= (peak?.value ?? 0)) peak = { value, ...this.#span(i) };
    }
    return peak;
  }

  /** The spans that were not recorded in full, apart from the bucket in which the recording began. */
  get gaps(): Span[] {
    const first = this.#seconds.findIndex(Boolean);
    const gaps: Span[] = [];
    for (const [i, seconds] of this.#seconds.entries()) {
      const [span, before] = [this.#span(i), gaps.at(-1)];
      const dueMs = Math.min(span.toMs, this.history.sampledMs ?? span.toMs) - span.fromMs;
      if (i <= first || (seconds ?? 0) * 1_000 >= dueMs) continue;
      if (before?.toMs === span.fromMs) before.toMs = span.toMs;
      else gaps.push(span);
    }
    return gaps;
  }

  #span(bucket: number): Span {
    const { stepMs, endMs } = this.history;
    const fromMs = endMs - (this.#seconds.length - bucket) * stepMs;
    return { fromMs, toMs: fromMs + stepMs };
  }
}
