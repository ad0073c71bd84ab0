// Turns the buckets of a history into the points of its charts, and finds its gaps and peaks.

import type { Column } from "../api/types.ts";
import type { Span } from "../words/chart-query.ts";
import { binEnds, binSize, bins, type Fold, trailing } from "./bins.ts";
import type { History } from "./history.ts";

/** A line needs a few points. */
const BUCKETS_MIN = 30;
/** A zoom stops at this number of buckets. */
const ZOOMED_MIN = 5;
/** Rates are averaged over at least this time, as in the overview. */
const RATE_MS = 10_000;

export interface Peak extends Span {
  value: number;
}

/** Returns the first bucket to show, and the one after the last. They are equal if the zoom misses the history. */
function shownBuckets({ series, stepMs, endMs, sinceMs }: History, zoom: Span | null): [number, number] {
  const { length } = series.queue_depth;
  const at = (ms: number) => Math.max(0, Math.min(length, length - (endMs - ms) / stepMs));
  if (!zoom) return [Math.max(0, Math.min(Math.floor(at(sinceMs)), length - BUCKETS_MIN)), length];

  const [first, end] = [Math.floor(at(zoom.fromMs)), Math.ceil(at(zoom.toMs))];
  const lacking = ZOOMED_MIN - (end - first);
  if (first === end || lacking <= 0) return [first, end];
  const earlier = Math.max(0, Math.min(first - Math.ceil(lacking / 2), length - ZOOMED_MIN));
  return [earlier, Math.min(length, earlier + ZOOMED_MIN)];
}

export class Timeline {
  /** The number of buckets shown. The charts start where the node's history does. */
  readonly #length: number;
  /** The index of the first shown bucket in the series. */
  readonly #first: number;
  /** The number of buckets in a point. */
  readonly #size: number;
  /** The index of the first shown bucket since the epoch. */
  readonly #start: number;
  /** The recorded seconds of each bucket. */
  readonly #seconds: Column;

  constructor(
    readonly history: History,
    zoom: Span | null = null,
  ) {
    const { series, stepMs, endMs } = history;
    const [first, end] = shownBuckets(history, zoom);
    this.#first = first;
    this.#length = end - first;
    this.#size = binSize(this.#length);
    this.#start = Math.round(endMs / stepMs) - series.queue_depth.length + first;
    this.#seconds = series.granted.map((n, i) =>
      n === null ? null : (series.recorded_s?.[i] ?? stepMs / 1_000),
    );
  }

  /** The end of each point, in Unix seconds. */
  get times(): number[] {
    return binEnds(this.#length, this.#size, this.#start, this.history.stepMs);
  }

  /** The time that the shown buckets cover. */
  get span(): Span {
    const { fromMs } = this.#span(this.#first);
    return { fromMs, toMs: fromMs + this.#length * this.history.stepMs };
  }

  get canZoomIn(): boolean {
    return this.#length > ZOOMED_MIN;
  }

  get pointMs(): number {
    return this.#size * this.history.stepMs;
  }

  points(column: Column, how: Fold): Column {
    return bins(this.#shown(column), this.#size, this.#start, how);
  }

  total(column: Column): number {
    return this.#shown(column).reduce<number>((sum, n) => sum + (n ?? 0), 0);
  }

  /** Returns the time from the first to the last shown bucket with a count. Null if none has one. */
  extent(column: Column): Span | null {
    const shown = this.#shown(column);
    const first = shown.findIndex(Boolean);
    if (first < 0) return null;
    const { toMs } = this.#span(this.#first + shown.findLastIndex(Boolean));
    return { fromMs: this.#span(this.#first + first).fromMs, toMs };
  }

  /** Divides counts by the recorded time, so that a partly recorded bucket does not look like a dip. */
  rates(counts: Column, perSeconds = 1): Column {
    // The first requests of a resource are no rate over the second in which its series began.
    const [first, least] = [this.#seconds.findIndex(Boolean), Math.min(RATE_MS, this.history.stepMs) / 1_000];
    const seconds = this.points(
      this.#seconds.map((n, i) => (i === first ? Math.max(n ?? 0, least) : n)),
      "sum",
    );
    const sums = this.points(trailing(counts, Math.ceil(RATE_MS / this.history.stepMs)), "sum");
    return sums.map((sum, i) => (sum === null || !seconds[i] ? null : (sum * perSeconds) / seconds[i]));
  }

  /** Returns the latest shown bucket with the highest value of these columns. Null if none is above 0. */
  peak(...columns: Column[]): Peak | null {
    let peak: Peak | null = null;
    for (let i = this.#first; i < this.#first + this.#length; i++) {
      const value = Math.max(0, ...columns.map((column) => column[i] ?? 0));
      if (value > 0 && value >= (peak?.value ?? 0)) peak = { value, ...this.#span(i) };
    }
    return peak;
  }

  /** The time at which the recording began, or the start of the range if that is later. */
  get recordedFromMs(): number | null {
    const first = this.#seconds.findIndex(Boolean);
    return first < 0 ? null : this.#span(first).toMs - (this.#seconds[first] ?? 0) * 1_000;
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
    const { fromMs, toMs } = this.span;
    return gaps.filter((gap) => gap.toMs > fromMs && gap.fromMs < toMs);
  }

  #shown(column: Column): Column {
    return column.slice(this.#first, this.#first + this.#length);
  }

  #span(bucket: number): Span {
    const { stepMs, endMs } = this.history;
    const fromMs = endMs - (this.#seconds.length - bucket) * stepMs;
    return { fromMs, toMs: fromMs + stepMs };
  }
}
