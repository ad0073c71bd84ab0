/**
 * Cleanups by key that wait for an overloaded or unavailable node.
 *
 * Such a cleanup repeats an acquire, and releases its lease. It costs the node as much as a call, and
 * a surge leaves thousands of them. None may be skipped, because a grant whose response was lost keeps
 * its slot and is billed. So they are sent in small batches, which leave most of an overloaded node's
 * time to other requests. Each subject has its own batches, because its Raft group may be the only one
 * that is stalled.
 *
 * The oldest go first, because the server evicts a key 60 s after its lease has ended. A later cleanup
 * is harmless: it creates a lease and releases it as unused.
 */

import type { Cluster } from "./cluster.js";
import { CYCLE_MS, repeating } from "./retries.js";
import { now, sleep } from "./time.js";
import { IS_WORKERD } from "./workerd.js";

const DEFERRED_MAX = 100_000;
/** The size of a paced batch. Subjects that are served at the same time share it. */
const BATCH_MAX = 32;
const TURNS_MAX = 8;
/** The pause after a batch to an overloaded node, as a multiple of the time that the batch took. */
const PAUSE_FACTOR = 3;
const PAUSE_MS_MAX = 1000;
const RETRY_MS = 600_000;

/** A cleanup has failed if no node responded. */
export type Outcome = "done" | "failed" | "denied";

export interface Cleanup {
  /** The resource or the pool, for messages. */
  name: string;
  subject: string;
  /** Cleanups of a subject that start together share their requests. */
  send(): Promise<Outcome>;
}

type Entry = Cleanup & { until: number; wasHurried: boolean };

/** The queues of all clients that are not empty. */
const running = new Set<DeferredCleanups>();

function hurryAll(): void {
  for (const each of running) each.hurry();
}

function giveUpAll(): void {
  for (const each of running) each.giveUp("the process is exiting");
}

export class DeferredCleanups {
  /** The cleanups that wait or are in flight. */
  readonly #all = new Set<Entry>();
  /** The waiting cleanups by subject, in the order of the subjects' turns. No queue is empty. */
  readonly #queues = new Map<string, Set<Entry>>();
  /** The subjects with a backlog whose last batch succeeded, in the order of their turns. */
  readonly #working = new Set<string>();
  /** The subjects with a paced batch in flight, or in the pause after it. */
  readonly #turns = new Set<string>();
  #isClosing = false;

  constructor(private readonly cluster: Cluster) {}

  get pending(): ReadonlySet<object> {
    return this.#all;
  }

  /** Queues a cleanup. Returns false if the queue is full, or if no task can outlive its request. */
  add(cleanup: Cleanup): boolean {
    if (IS_WORKERD || this.#all.size >= DEFERRED_MAX) return false;
    const entry = { ...cleanup, until: now() + RETRY_MS, wasHurried: false };
    if (running.size === 0) process.on("beforeExit", hurryAll).on("exit", giveUpAll);
    running.add(this);
    repeating.add(this);
    this.#all.add(entry);
    this.#put(entry);
    if (this.#isClosing) this.hurry();
    else this.#beginTurns(0);
    return true;
  }

  /** Sends all waiting cleanups now, but each only once, so that the process can exit. The batcher bounds the requests. */
  hurry(): void {
    for (const [subject, queue] of [...this.#queues]) {
      const batch = [...queue].filter(({ wasHurried }) => !wasHurried);
      if (batch.length === 0) continue;
      for (const entry of batch) entry.wasHurried = true;
      this.cluster.background(this.#send(subject, batch).then(() => this.#beginTurns(this.#retryPauseMs())));
    }
  }

  close(): void {
    this.#isClosing = true;
    for (const entry of this.#all) entry.wasHurried = false;
    this.hurry();
  }

  giveUp(cause: string): void {
    this.warn([...this.#all], cause);
    this.#queues.clear();
    this.#working.clear();
    this.#remove([...this.#all]);
  }

  warn(lost: { name: string }[], cause: string): void {
    if (!lost[0]) return;
    const count = `${lost.length} failed acquires, such as one of ${lost[0].name}, were not cleaned up`;
    this.cluster.warn(`${count}; any lease of theirs will expire: ${cause}`);
  }

  #put(entry: Entry): void {
    this.#queues.set(entry.subject, (this.#queues.get(entry.subject) ?? new Set<Entry>()).add(entry));
  }

  #remove(entries: Entry[]): void {
    for (const entry of entries) this.#all.delete(entry);
    if (this.#all.size === 0) for (const set of [running, repeating]) set.delete(this);
    if (running.size === 0) process.off("beforeExit", hurryAll).off("exit", giveUpAll);
  }

  /** Returns the pause after a failure. If anything else is repeated too, it lasts until the next cycle. */
  #retryPauseMs(): number {
    return repeating.size === 1 && this.#turns.size <= 1 ? PAUSE_MS_MAX : CYCLE_MS - (now() % CYCLE_MS);
  }

  #beginTurns(delayMs: number): void {
    while (this.#turns.size < TURNS_MAX) {
      const subject = this.#nextSubject();
      if (subject === undefined) return;
      // Only the closing of the client rejects a turn.
      this.#turn(subject, delayMs).catch(() => {});
    }
  }

  /** Prefers a working subject, because any other may be stalled. But one turn always serves those others. */
  #nextSubject(): string | undefined {
    const firstDue = (isWorking: boolean) => {
      for (const subject of isWorking ? this.#working : this.#queues.keys()) {
        const isDue = this.#queues.has(subject) && !this.#turns.has(subject);
        if (isDue && this.#working.has(subject) === isWorking) return subject;
      }
      return undefined;
    };
    const areOthersServed = [...this.#turns].some((subject) => !this.#working.has(subject));
    return firstDue(areOthersServed) ?? firstDue(!areOthersServed);
  }

  /** Sends the oldest cleanups of a subject, and pauses. Neither closing nor exiting waits for a pause. */
  async #turn(subject: string, delayMs: number): Promise<void> {
    const { nodes, closed } = this.cluster;
    this.#turns.add(subject);
    await sleep(delayMs, closed, true);
    const [began, batch] = [now(), [] as Entry[]];
    const count = Math.floor(BATCH_MAX / this.#turns.size);
    for (const entry of this.#queues.get(subject) ?? []) if (batch.push(entry) === count) break;
    const sending = this.#send(subject, batch);
    this.cluster.background(sending);
    if (!(await sending)) await sleep(this.#retryPauseMs(), closed, true);
    else if (this.#queues.size > 0 && nodes.overload.applies(nodes.first(subject))) {
      await sleep(Math.min(PAUSE_FACTOR * (now() - began), PAUSE_MS_MAX), closed, true);
    }
    this.#turns.delete(subject);
    this.#beginTurns(0);
  }

  /** Resolves to false if a cleanup has failed. That cleanup moves to the end, as the subject always does. */
  async #send(subject: string, batch: Entry[]): Promise<boolean> {
    const queue = this.#queues.get(subject);
    for (const entry of batch) queue?.delete(entry);
    if (!queue?.size) this.#queues.delete(subject);

    const outcomes = await Promise.all(batch.map((entry) => entry.send()));
    this.cluster.closed.throwIfAborted();
    const having = (outcome: Outcome) => batch.filter((_, index) => outcomes[index] === outcome);
    const [failed, denied, ended] = [having("failed"), having("denied"), now()];
    const overdue = failed.filter(({ until }) => ended >= until);
    for (const entry of failed) if (ended < entry.until) this.#put(entry);
    const rest = this.#queues.get(subject);
    if (rest && this.#queues.delete(subject)) this.#queues.set(subject, rest);
    this.#working.delete(subject);
    if (rest && failed.length === 0) this.#working.add(subject);
    this.warn(denied, "the API key was denied");
    this.warn(overdue, `no node has responded for ${RETRY_MS / 1000} s`);
    this.#remove([...having("done"), ...denied, ...overdue]);
    return failed.length === 0;
  }
}
