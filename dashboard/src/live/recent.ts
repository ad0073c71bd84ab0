import type { Column } from "../api/types.ts";

const SPAN_S = 60;

/** The per-second values of the last minute, from buckets that may be read more than once. */
export class LastMinute {
  #bySecond = new Map<number, number>();

  /** Records a column whose last bucket is `endSecond`. */
  fill(endSecond: number, column: Column | undefined): void {
    column?.forEach((value, i) => {
      if (value) this.#bySecond.set(endSecond - column.length + 1 + i, value);
    });
    this.#trim(endSecond);
  }

  /** Counts one event. */
  add(second: number): void {
    const before = this.#bySecond.get(second) ?? 0;
    this.#bySecond.set(second, before + 1);
    if (before === 0) this.#trim(second);
  }

  #trim(endSecond: number): void {
    for (const second of this.#bySecond.keys()) {
      if (second <= endSecond - SPAN_S) this.#bySecond.delete(second);
    }
  }

  total(nowSecond: number): number {
    let sum = 0;
    for (const [second, value] of this.#bySecond) if (second >= nowSecond - SPAN_S) sum += value;
    return sum;
  }

  highest(nowSecond: number): number {
    let most = 0;
    for (const [second, value] of this.#bySecond)
      if (second >= nowSecond - SPAN_S) most = Math.max(most, value);
    return most;
  }
}
