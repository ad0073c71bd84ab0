/**
 * Reads a resource before its first acquires, because their loads depend on its limits.
 *
 * The instance of a template cannot be read until an acquire has created it. One request therefore
 * goes ahead, and the others wait for its grant and for a second read.
 */

import { Recent } from "./recent.js";
import type { ResourceCache } from "./resource-cache.js";
import { after, now, onAbort, type Signal } from "./time.js";
import { IS_WORKERD } from "./workerd.js";

/** The longest wait for the acquire that creates an instance. If it takes longer it is queued, so that exists. */
const CREATION_MS = 1000;
/** Time for which a resource that could not be read delays no request. */
const RETRY_MS = 60_000;

export class ColdStarts {
  readonly #starts = new Recent<{ began: number; wait(): Promise<unknown> }>();

  constructor(private readonly cache: ResourceCache) {}

  /** Calls `acquire` once the resources are known, or cannot be read. */
  async run<T>(resources: string[], signal: Signal, acquire: () => Promise<T>): Promise<T> {
    if (IS_WORKERD) return abortable(this.#read(resources), signal).then(acquire);
    const key = resources.join(" ");
    const running = this.#starts.get(key);
    if (running && now() - running.began < RETRY_MS) return abortable(running.wait(), signal).then(acquire);

    const isMissing = this.#read(resources);
    const acquired = abortable(isMissing, signal).then(acquire);
    // Without the result, which would keep the lease and its request in memory.
    const ended = acquired.then(ignore, ignore);
    this.#starts.set(key, { began: now(), wait: this.#secondRead(resources, isMissing, ended) });
    return acquired;
  }

  /** Returns the wait of the later requests, which the first of them starts. */
  #secondRead(resources: string[], isMissing: Promise<boolean>, acquired: Promise<void>) {
    const read = async () => {
      if (!(await isMissing)) return;
      await new Promise<void>((resolve) => void acquired.then(after(CREATION_MS, resolve)).then(resolve));
      await this.#read(resources);
    };
    let reading: Promise<void> | undefined;
    return () => (reading ??= read());
  }

  /** Returns true if one of the resources does not exist. */
  async #read(resources: string[]): Promise<boolean> {
    return (await Promise.all(resources.map((name) => this.cache.readUnknown(name)))).includes(true);
  }
}

function ignore(): void {}

function abortable(wait: Promise<unknown>, signal: Signal): Promise<void> {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const unsubscribe = onAbort(signal, () => reject(signal.reason));
    void wait.finally(unsubscribe).then(() => resolve(), reject);
  });
}
