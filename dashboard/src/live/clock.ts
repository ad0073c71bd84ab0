// An estimate of the node's clock: the browser's clock plus an offset from the newest event or series.

/** Tracks the clock of the serving node. Events arrive late but never early, so the largest offset wins. */
export class NodeClock {
  #offset = 0;
  #known = false;

  constructor(private readonly local: () => number = Date.now) {}

  note(atMs: number): void {
    const offset = atMs - this.local();
    if (!this.#known || offset > this.#offset) this.#offset = offset;
    // Decay the offset, in case the node's clock was set back or another node is responding.
    else if (this.#offset - offset > 5_000) this.#offset = offset;
    this.#known = true;
  }

  now(): number {
    return this.local() + this.#offset;
  }
}

export const clock = new NodeClock();
