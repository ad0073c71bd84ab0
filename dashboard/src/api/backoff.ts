/** Capped exponential backoff with jitter, so that many tabs do not reconnect at the same moment. */
export class Backoff {
  #attempt = 0;

  constructor(
    private readonly first = 500,
    private readonly most = 15_000,
    private readonly random: () => number = Math.random,
  ) {}

  reset(): void {
    this.#attempt = 0;
  }

  /** Returns the next delay in ms: between half of the current cap and the full cap. */
  next(): number {
    const bound = Math.min(this.most, this.first * 2 ** this.#attempt);
    this.#attempt += 1;
    return bound / 2 + (bound / 2) * this.random();
  }
}
