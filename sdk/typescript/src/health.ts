/**
 * A circuit breaker for one deployment of a pool.
 *
 * A broken deployment is always free, so it would win every acquire. After two failures in a row it
 * is *down*, and requests leave it out while another deployment can serve them. One request at a
 * time, the *probe*, still includes it: 5 s later, then 10 s after that probe has failed, and so on
 * up to a minute. Any success brings the deployment back.
 */

/** Below the three attempts of an SDK, each of which a hung deployment uses up. */
const FAILURES_MAX = 2;
const PROBE_INTERVAL_MS = { min: 5000, max: 60_000 };
/** A probe without a result no longer holds back the next one after this long. */
const PROBE_TIMEOUT_MS = 600_000;

export class Health {
  #failures = 0;
  #intervalMs = 0;
  #probeAt = 0;
  #abortedAt = -Infinity;

  get isDown(): boolean {
    return this.#failures >= FAILURES_MAX;
  }

  /** Returns true if the caller is the probe. It must then record a result, or call `cancelProbe`. */
  claimProbe(nowMs: number): boolean {
    if (!this.isDown || nowMs < this.#probeAt) return false;
    this.#probeAt = nowMs + PROBE_TIMEOUT_MS;
    return true;
  }

  cancelProbe(): void {
    this.#probeAt = 0;
  }

  /** Returns true if an abort counts as a failure. Concurrent ones count once, because one cancellation ends many. */
  claimAbort(sentAt: number, nowMs: number): boolean {
    if (sentAt < this.#abortedAt) return false;
    this.#abortedAt = nowMs;
    return true;
  }

  recordSuccess(): void {
    this.#failures = 0;
  }

  /** Returns true if this failure has taken the deployment down. */
  recordFailure(nowMs: number, isProbe: boolean): boolean {
    const wentDown = ++this.#failures === FAILURES_MAX;
    if (wentDown || isProbe) {
      const { min, max } = PROBE_INTERVAL_MS;
      this.#intervalMs = wentDown ? min : Math.min(2 * this.#intervalMs, max);
      this.#probeAt = nowMs + this.#intervalMs;
    }
    return wentDown;
  }
}
