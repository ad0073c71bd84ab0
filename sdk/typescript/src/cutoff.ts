/**
 * The time by which a call ends under overload: 1 s after its own timeout.
 *
 * It applies once any `too-many-requests` has reached the client since the call began. Until then, a call
 * may take longer, so that a burst which only queues inside the client has no errors.
 */

import { Rejected, type Unavailable, WaitTimeout } from "./errors.js";
import { OVERLOADED } from "./replies.js";
import { after, type Cancellation, now, onAbort } from "./time.js";
import { IS_WORKERD } from "./workerd.js";

const MARGIN_MS = 1000;
/** The retry time that an overloaded node asks for. */
const RETRY_AFTER_MS = 1000;

export class Cutoff {
  readonly #at: number;

  /** `overload` is aborted by the client's next `too-many-requests`. */
  constructor(
    private readonly name: string,
    private readonly timeoutMs: number,
    private readonly overload: Cancellation,
  ) {
    this.#at = now() + timeoutMs + MARGIN_MS;
  }

  get leftMs(): number {
    return this.overload.aborted ? this.#at - now() : Infinity;
  }

  /**
   * Returns the `RateQueue-Deadline-Ms` of an attempt that is no long poll. Returns undefined if it is too late
   * for one: the oldest calls of a queue would each be sent, cancelled and cleaned up, and none would succeed.
   */
  deadlineMs(attemptMs: number): number | undefined {
    const leftMs = this.#at - now();
    if (!this.overload.aborted) return Math.min(attemptMs, Math.max(leftMs, MARGIN_MS));
    return leftMs < Math.min(attemptMs, MARGIN_MS) / 2 ? undefined : Math.min(attemptMs, leftMs);
  }

  /** Aborts `cancel` at the cutoff, or with the caller's signal. Returns a function that stops this. */
  watch(cancel: Cancellation, signal: AbortSignal | undefined): () => void {
    let stopTimer: (() => void) | undefined;
    const startTimer = () => {
      stopTimer = after(this.leftMs, () => cancel.abort(this.rejection()));
    };
    // There, one request must not start a timer for another, and no call queues inside the client.
    const overload = IS_WORKERD ? undefined : this.overload;
    if (overload?.aborted) startTimer();
    if (signal?.aborted) cancel.abort(signal.reason);
    const stops = [onAbort(overload, startTimer), onAbort(signal, () => cancel.abort(signal?.reason))];
    return () => {
      stopTimer?.();
      for (const stop of stops) stop();
    };
  }

  /** Returns the error of an acquire that working nodes have not decided in time. */
  rejection(cause?: Unavailable, retryAfterMs = 0, timeoutMs = this.timeoutMs): Rejected | WaitTimeout {
    const message = `${this.name}: the nodes are overloaded, and did not decide the acquire in time.`;
    return new (timeoutMs === 0 ? Rejected : WaitTimeout)(cause ? `${message} ${cause.message}` : message, {
      ...(this.overload.aborted && { code: OVERLOADED, status: 429 }),
      requestId: cause?.requestId,
      retryAfterMs: retryAfterMs || RETRY_AFTER_MS,
    });
  }
}
