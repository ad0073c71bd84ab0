// The loop behind every figure that a page keeps up to date.

import { batch, signal } from "@preact/signals";
import { ApiError, failureWords } from "../api/client.ts";
import { addSource, type Freshness } from "./freshness.ts";

export const POLL_MS = 2_000;
/** A result is overdue this long after its read was due. A node waits about 2.5 s for a silent peer. */
const OVERDUE_MS = 3_000;
/** Reads are due this long after a multiple of their interval, when the node has sampled the last second. */
const PHASE_MS = 500;
/** The delay from an event to its read, which batches bursts of events. */
const GATHER_MS = 100;
/** The minimum interval between reads under continuous events. */
const BUSY_MS = 1_000;

const LIVE: Freshness = { state: "live" };

export interface PollError {
  text: string;
  /** True if the node's last answer was that there is no such thing, also while later reads fail. */
  missing: boolean;
}

/** Repeats a read while the tab is visible. */
export class Poll<T> {
  /** The last result. It is kept while reads fail, unless the node denies it or no longer has it. */
  readonly value = signal<T | null>(null);
  readonly error = signal<PollError | null>(null);

  readonly #freshness = signal<Freshness | null>({ state: "connecting" });
  /** Set while the poll runs. */
  #removeSource: (() => void) | null = null;
  #reading: AbortController | null = null;
  #next: ReturnType<typeof setTimeout> | undefined;
  #overdue: ReturnType<typeof setTimeout> | undefined;
  #startedAt = 0;
  #readAt = 0;
  /** True if something has changed since the last read began. */
  #isOutdated = false;

  /** `interval` returns the time between reads, or null after a final result. */
  constructor(
    private readonly read: (signal: AbortSignal) => Promise<T>,
    private readonly interval: (value: T | null) => number | null = () => POLL_MS,
  ) {}

  start(): void {
    this.#removeSource = addSource(this.#freshness);
    document.addEventListener("visibilitychange", this.now);
    this.now();
  }

  stop(): void {
    this.#removeSource?.();
    this.#removeSource = null;
    document.removeEventListener("visibilitychange", this.now);
    this.#reading?.abort();
    clearTimeout(this.#next);
    clearTimeout(this.#overdue);
  }

  /** Reads at once, in place of a read that is under way. */
  readonly now = (): void => {
    if (this.#removeSource && !document.hidden) void this.#round();
  };

  /** Reads soon, after an event. */
  soon(): void {
    if (!this.#isOutdated && !this.#reading) this.#schedule(this.#untilSoon());
    this.#isOutdated = true;
  }

  #untilSoon(): number {
    return Math.max(GATHER_MS, this.#startedAt + BUSY_MS - Date.now());
  }

  #schedule(ms: number): void {
    clearTimeout(this.#next);
    this.#next = setTimeout(this.now, ms);
  }

  async #round(): Promise<void> {
    clearTimeout(this.#next);
    this.#reading?.abort();
    const reading = new AbortController();
    this.#reading = reading;
    this.#startedAt = Date.now();
    this.#isOutdated = false;
    const take = await this.read(reading.signal).then(
      (value) => () => this.#succeed(value),
      (failure) => () => this.#fail(failure),
    );
    if (reading.signal.aborted) return;
    this.#reading = null;
    batch(take);
    const every = this.interval(this.value.peek());
    if (this.#isOutdated) this.#schedule(this.#untilSoon());
    // All polls and tabs read at the same moments, so that their figures agree.
    else if (every !== null) this.#schedule(every - ((Date.now() - PHASE_MS) % every));
  }

  #succeed(value: T | null, error: PollError | null = null): void {
    this.value.value = value;
    this.error.value = error;
    this.#freshness.value = LIVE;
    this.#readAt = Date.now();
    clearTimeout(this.#overdue);
    const every = this.interval(value);
    if (every === null) return;
    this.#overdue = setTimeout(() => this.#age("The node has not responded yet."), every + OVERDUE_MS);
  }

  #fail(failure: unknown): void {
    const status = failure instanceof ApiError ? failure.status : 0;
    const text = failureWords(failure);
    if (status === 404) {
      this.#succeed(null, { text, missing: true });
      return;
    }
    this.error.value = { text, missing: status !== 403 && this.error.peek()?.missing === true };
    if (status === 403) this.value.value = null;
    this.#age(text);
  }

  #age(why: string): void {
    const before = this.#freshness.peek();
    const since = before?.state === "old" ? before.since : Date.now();
    const hasResult = this.value.peek() !== null || this.error.peek()?.missing;
    this.#freshness.value = hasResult ? { state: "old", readAt: this.#readAt, since, why } : null;
  }
}
