/**
 * Cleanups by key, for acquires that may have a lease whose id never arrived.
 *
 * A cleanup repeats the acquire with `RateQueue-Cancel`, and the node ends the key's lease. None may be
 * skipped, because a grant whose response was lost keeps its slot and is billed. The batcher gives each
 * resource its own batch, so a stalled Raft group delays no other. One that fails is retried like a release.
 */

import type { Cluster } from "./cluster.js";
import { AuthError, LeaseLost, Unavailable } from "./errors.js";
import { leaseOf } from "./replies.js";
import { Retries, type Retryable, reportedAtExit } from "./retries.js";
import { now } from "./time.js";
import type { Call } from "./transport.js";
import type { LeaseView } from "./types.js";

const QUEUED_MAX = 100_000;
/** Time for the first attempts, which keep the process alive. */
const FIRST_MS = 3000;
const RETRY_MS = 600_000;

/** Releases a lease that the node has not ended. */
type Release = (view: LeaseView) => Promise<void>;

export class Cleanups {
  readonly retries: Retries;
  /** The unfinished cleanups, each with the name of its resource or pool. */
  readonly pending = new Map<Retryable, string>();

  constructor(private readonly cluster: Cluster) {
    this.retries = new Retries(cluster, QUEUED_MAX);
  }

  /** Cleans up after an acquire's request. `isShared` is true if the caller chose its key. */
  async run(name: string, acquire: Call, isShared: boolean, release: Release): Promise<void> {
    const { cluster, pending } = this;
    const call = cancelling(acquire, isShared ? "shared" : "unused");
    const finish = () => {
      cleanup.isDone = true;
      pending.delete(cleanup);
      if (pending.size === 0) reportedAtExit.delete(this);
    };
    const cleanup = {
      subject: call.subject,
      hasBill: true,
      isDone: false,
      send: async (budgetMs: number, detached: boolean) => {
        try {
          // The node returns the lease if the key is shared, or if it retains too many cancelled keys.
          await release(
            leaseOf(await cluster.call(call, { budgetMs, detached, share: detached ? 1 / 2 : 1 })),
          );
        } catch (error) {
          if (error instanceof Unavailable || cluster.closed.aborted) return false;
          if (error instanceof AuthError) cleanup.giveUp("the API key was denied");
          // A grant that has expired stays billed until it is released as unused.
          if (error instanceof LeaseLost && error.leaseId && !isShared)
            await release({ id: error.leaseId, resource: name, state: "expired" });
        }
        finish();
        return true;
      },
      giveUp: (cause = "no node has responded") => {
        if (!cleanup.isDone) cluster.warnOnce(lost("failed acquires", name, cause), `cleanup: ${cause}`);
        finish();
      },
    };
    pending.set(cleanup, name);
    reportedAtExit.add(this);
    const until = now() + RETRY_MS;
    const isDone = await cleanup.send(isShared ? cluster.settings.retryTimeoutMs : FIRST_MS, isShared);
    if (isDone || cluster.closed.aborted) return;
    // The caller's key may be in use again by the time of a late retry.
    if (isShared) cleanup.giveUp();
    else this.retries.add(cleanup, until);
  }

  giveUp(cause: string): void {
    const [name] = this.pending.values();
    if (name) this.cluster.warn(lost(`${this.pending.size} failed acquires`, name, cause));
    for (const cleanup of this.pending.keys()) cleanup.isDone = true;
    this.pending.clear();
    reportedAtExit.delete(this);
  }
}

function lost(acquires: string, name: string, cause: string): string {
  return `${acquires}, such as one of ${name}, were not cleaned up; any lease of theirs will expire: ${cause}`;
}

/** Returns the request of a cleanup. Its group keeps it out of the batches of ordinary acquires. */
function cancelling({ method, path, subject, body, headers, batch }: Call, mode: string): Call {
  const cancel = { "ratequeue-cancel": mode };
  const item = batch && { ...batch, headers: cancel, group: `cancel ${mode} ${subject}` };
  return {
    method,
    path,
    subject,
    body,
    holdMs: 0,
    pool: "cleanup",
    headers: { ...headers, ...cancel },
    batch: item,
  };
}
