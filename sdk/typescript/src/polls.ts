/**
 * A client's bound on long polls, each of which occupies a socket.
 *
 * A waiter with a slot learns of its grant at once. The others are *parked*: they keep their position
 * with short polls, which wake together and so share a batch. A free slot goes to the queue that has
 * the fewest, and there to the oldest waiter.
 *
 * Some slots stay free for other queues. A queue leaves as many as it has, up to a quarter of all: of
 * 128 slots, a backlog of thousands takes 96. A queue that has not moved for a while leaves at least an
 * eighth, so that hundreds of slow queues do not delay a quick one.
 */

import { after, now, onAbort, type Signal } from "./time.js";
import { LONG_POLLS_MAX } from "./transport.js";

/** The interval between the polls of a parked waiter. The server drops a waiter after 15 s of silence. */
export const PARK_MS = { min: 250, max: 4000 };
/** The interval grows by this much for each parked waiter, so that they send 2,500 polls per second. */
const PARK_MS_PER_WAITER = 0.4;
/** The number of waiters that make a large backlog. */
const WAITERS_MANY = 1000;
/** Parked waiters wake at multiples of this. */
const GRID_MS = 100;
/** A queue is stalled once this long has passed since it formed or a waiter left it. */
const STALLED_MS = 3000;

/** The waiters that the server grants in the order of their arrival. */
interface Queue {
  readonly key: string;
  /** Sorted by lease id, and so by age. If ids did not sort that way, a grant would only be noticed later. */
  readonly waiters: Waiter[];
  slots: number;
  movedAt: number;
}

export interface Waiter {
  readonly leaseId: string;
  readonly queue: Queue;
  hasSlot: boolean;
  /** Set while the waiter is parked. */
  wake: (() => void) | undefined;
}

export class LongPolls {
  #free: number;
  #waiters = 0;
  readonly #queues = new Map<string, Queue>();
  /** The queues with parked waiters, in the order in which they take turns. */
  readonly #wanting = new Set<Queue>();
  /** The parked waiters, by the time at which they wake. */
  readonly #alarms = new Map<number, { wakes: Set<() => void>; cancel: () => void }>();

  constructor(private readonly capacity = LONG_POLLS_MAX) {
    this.#free = capacity;
  }

  get isCrowded(): boolean {
    return this.#waiters > WAITERS_MANY;
  }

  /** Adds a waiter without a slot. The caller must call `leave`. */
  join(key: string, leaseId: string): Waiter {
    const queue = this.#queues.get(key) ?? { key, waiters: [], slots: 0, movedAt: now() };
    this.#queues.set(key, queue);
    const waiter = { leaseId, queue, hasSlot: false, wake: undefined };
    queue.waiters.splice(queue.waiters.findLastIndex((each) => each.leaseId < leaseId) + 1, 0, waiter);
    this.#waiters++;
    return waiter;
  }

  /** Returns true if the waiter may long-poll now. It keeps its slot unless another has a better claim. */
  claim(waiter: Waiter): boolean {
    this.#vacate(waiter);
    this.#wanting.add(waiter.queue);
    this.#assign(waiter.queue);
    return waiter.hasSlot;
  }

  /** Removes a waiter, and hands its slot on. */
  leave(waiter: Waiter): void {
    const { queue } = waiter;
    this.#vacate(waiter);
    queue.waiters.splice(queue.waiters.indexOf(waiter), 1);
    this.#waiters--;
    queue.movedAt = now();
    if (queue.waiters.length === queue.slots) this.#wanting.delete(queue);
    if (queue.waiters.length === 0) this.#queues.delete(queue.key);
    this.#assign(queue);
  }

  /** Waits until the waiter has a slot or its next poll is due, for about `maxMs` at most. */
  park(waiter: Waiter, retryAfterMs: number, maxMs: number, signal: Signal): Promise<void> {
    // The head of a queue is likely to be granted next, so only the other heads slow it down.
    const crowd = waiter.queue.waiters[0] === waiter ? this.#queues.size : this.#waiters;
    const intervalMs = Math.max(retryAfterMs / 2, crowd * PARK_MS_PER_WAITER, PARK_MS.min);
    const at = Math.ceil((now() + Math.min(intervalMs, maxMs, PARK_MS.max - GRID_MS)) / GRID_MS) * GRID_MS;
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const end = () => {
        waiter.wake = undefined;
        cancel();
        unsubscribe();
        if (signal.aborted) reject(signal.reason);
        else resolve();
      };
      const cancel = this.#wakeAt(at, end);
      const unsubscribe = onAbort(signal, end);
      waiter.wake = end;
    });
  }

  /** Calls `wake` at a time, from a shared timer. Returns a function that cancels this. */
  #wakeAt(at: number, wake: () => void): () => void {
    const ring = () => {
      for (const each of alarm.wakes) each();
    };
    const alarm = this.#alarms.get(at) ?? { wakes: new Set(), cancel: after(at - now(), ring) };
    this.#alarms.set(at, alarm);
    alarm.wakes.add(wake);
    return () => {
      alarm.wakes.delete(wake);
      if (alarm.wakes.size > 0) return;
      alarm.cancel();
      this.#alarms.delete(at);
    };
  }

  #vacate(waiter: Waiter): void {
    if (!waiter.hasSlot) return;
    waiter.hasSlot = false;
    waiter.queue.slots--;
    this.#free++;
  }

  /** Hands out free slots. The queue that has just changed may get one that stalled queues must leave. */
  #assign(changed: Queue): void {
    while (this.#promote(this.#neediest()) || this.#promote(changed));
  }

  /** Gives a slot to the oldest parked waiter of a queue. Returns false if the queue may not have another. */
  #promote(queue: Queue | undefined): boolean {
    if (!queue || !this.#wanting.has(queue)) return false;
    const isStalled = now() - queue.movedAt > STALLED_MS;
    const reserve = Math.max(Math.min(queue.slots, this.capacity >> 2), isStalled ? this.capacity >> 3 : 0);
    if (this.#free <= reserve) return false;
    const waiter = queue.waiters.find((each) => !each.hasSlot) as Waiter;
    waiter.hasSlot = true;
    queue.slots++;
    this.#free--;
    this.#wanting.delete(queue);
    if (queue.waiters.length > queue.slots) this.#wanting.add(queue);
    waiter.wake?.();
    return true;
  }

  /** Returns the queue with parked waiters that has the fewest slots. */
  #neediest(): Queue | undefined {
    let neediest: Queue | undefined;
    for (const queue of this.#wanting) {
      if (queue.slots < (neediest?.slots ?? Infinity)) neediest = queue;
      // At most `capacity` queues have a slot, which bounds the search.
      if (queue.slots === 0) break;
    }
    return neediest;
  }
}
