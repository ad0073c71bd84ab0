// Pure functions that downsample a series: 900 points on 400 pixels would only be noise.

import type { Column } from "../api/types.ts";

/**
 * Returns the moving average over `size` buckets, so that single events cause no spikes. Every average has that
 * many: the first buckets after a gap share the first full window, and a shorter run is not scaled up.
 */
export function trailing(column: Column, size: number): Column {
  let runStart = 0;
  return column.map((value, i) => {
    if (value === null) {
      runStart = i + 1;
      return null;
    }
    const from = Math.max(runStart, i + 1 - size);
    const window = column.slice(from, from + size);
    const run = window.includes(null) ? window.slice(0, window.indexOf(null)) : window;
    return run.reduce<number>((sum, n) => sum + (n ?? 0), 0) / size;
  });
}

/** Returns the indexes of the values that have a gap on both sides. */
export function isolated(column: ArrayLike<number | null | undefined>): number[] {
  const indexes = Array.from({ length: column.length }, (_, i) => i);
  return indexes.filter((i) => column[i] != null && column[i - 1] == null && column[i + 1] == null);
}

export type Fold = "mean" | "most" | "sum";

/** Returns the number of buckets per point that leaves about `points` points. */
export function binSize(length: number, points = 180): number {
  return Math.max(1, Math.round(length / points));
}

function fold(values: number[], how: Fold): number | null {
  if (values.length === 0) return null;
  if (how === "most") return Math.max(...values);
  const sum = values.reduce((total, value) => total + value, 0);
  return how === "sum" ? sum : sum / values.length;
}

/**
 * Merges every `size` buckets into one bin. `start` is the index of the first bucket since the epoch. Bins
 * are aligned to multiples of `size`, so that points keep their values as time advances. The last bin may be
 * partial.
 */
export function bins(column: Column, size: number, start: number, how: Fold): Column {
  if (size === 1) return column;
  const folded: Column = [];
  let open: number[] = [];
  for (let i = 0; i < column.length; i++) {
    const value = column[i];
    if (value != null) open.push(value);
    if ((start + i + 1) % size === 0 || i === column.length - 1) {
      folded.push(fold(open, how));
      open = [];
    }
  }
  return folded;
}

/** The end of each bin, in Unix seconds. */
export function binEnds(length: number, size: number, start: number, stepMs: number): number[] {
  const ends: number[] = [];
  for (let i = 0; i < length; i++) {
    if ((start + i + 1) % size === 0 || i === length - 1) ends.push(((start + i + 1) * stepMs) / 1_000);
  }
  return ends;
}
