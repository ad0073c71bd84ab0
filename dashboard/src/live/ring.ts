/** The window of the grant rate, in seconds. */
const RATE_S = 10;
/** One minute to draw, plus the rate window of its first second. */
export const RING_S = 60 + RATE_S;

/**
 * A ring buffer with a resource's last `size` seconds: the queue depth at the end of each second, and the
 * grants in it. Seconds without an event are filled in lazily.
 */
export class Ring {
  readonly depth: Float32Array;
  readonly granted: Float32Array;
  /** The newest second that is filled in. Seconds before the first one are unknown. */
  #last = Number.NaN;
  #first = Number.NaN;

  constructor(readonly size = RING_S) {
    this.depth = new Float32Array(size);
    this.granted = new Float32Array(size);
  }

  get last(): number {
    return this.#last;
  }

  /** Fills in the seconds up to `second` with the last queue depth and no grants. */
  advance(second: number): void {
    if (Number.isNaN(this.#last)) {
      this.#first = second;
      this.#last = second;
      this.depth[second % this.size] = 0;
      this.granted[second % this.size] = 0;
      return;
    }
    const depth = this.depth[this.#last % this.size] ?? 0;
    // After a long gap, one pass over the ring is enough.
    for (let at = Math.max(this.#last + 1, second - this.size + 1); at <= second; at++) {
      this.depth[at % this.size] = depth;
      this.granted[at % this.size] = 0;
    }
    if (second > this.#last) this.#last = second;
  }

  /** Records an event in its second. An event that is older than the ring is ignored. */
  record(second: number, depth: number, granted: number): void {
    if (!Number.isNaN(this.#last) && second <= this.#last - this.size) return;
    this.advance(second);
    if (second < this.#first) this.#first = second;
    this.granted[second % this.size] = (this.granted[second % this.size] ?? 0) + granted;
    // A late event does not change the depth of later seconds.
    if (second === this.#last) this.depth[second % this.size] = depth;
  }

  /** Copies seconds from the server's series, which wins over the values from events. */
  fill(endSecond: number, depths: readonly (number | null)[], granted: readonly (number | null)[]): void {
    const firstEvent = this.#first;
    this.advance(Math.max(endSecond, Number.isNaN(this.#last) ? endSecond : this.#last));
    // Nothing changed between the end of the series and the first event.
    for (let second = endSecond + 1; second < firstEvent; second++) {
      this.depth[second % this.size] = depths.at(-1) ?? 0;
      this.granted[second % this.size] = 0;
    }
    const count = Math.min(depths.length, this.size);
    for (let back = 0; back < count; back++) {
      const second = endSecond - back;
      if (second <= this.#last - this.size) break;
      const depth = depths[depths.length - 1 - back];
      if (depth == null) continue;
      this.depth[second % this.size] = depth;
      this.granted[second % this.size] = granted[granted.length - 1 - back] ?? 0;
      if (second < this.#first) this.#first = second;
    }
  }

  /** Returns the grants per second over the `seconds` whole seconds before `now`. */
  rate(now: number, seconds = RATE_S): number {
    if (Number.isNaN(this.#last)) return 0;
    const from = Math.max(now - seconds, this.#first, this.#last - this.size + 1);
    const to = Math.min(now - 1, this.#last);
    let sum = 0;
    for (let second = from; second <= to; second++) sum += this.granted[second % this.size] ?? 0;
    return sum / seconds;
  }

  /** Copies the queue depth or the grant rate of the seconds up to `now`. Unknown values are NaN. */
  copy(figure: "depth" | "granted", now: number, to: Float32Array): void {
    const before = now - to.length;
    for (let i = 0; i < to.length; i++) to[i] = this.#at(this.depth, before + 1 + i, true) ?? Number.NaN;
    if (figure === "depth") return;

    let granted = this.rate(before + 1) * RATE_S;
    for (let i = 0; i < to.length; i++) {
      const second = before + 1 + i;
      // Slide the window by one second.
      granted += (this.#at(this.granted, second) ?? 0) - (this.#at(this.granted, second - RATE_S) ?? 0);
      if (!Number.isNaN(to[i])) to[i] = granted / RATE_S;
    }
  }

  #at(from: Float32Array, second: number, carries = false): number | undefined {
    if (Number.isNaN(this.#last) || second < this.#first || second <= this.#last - this.size)
      return undefined;
    if (second > this.#last) return carries ? from[this.#last % this.size] : 0;
    return from[second % this.size];
  }
}
