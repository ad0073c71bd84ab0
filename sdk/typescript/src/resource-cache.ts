import { type Cluster, resourceCall } from "./cluster.js";
import { AuthError, messageOf, NotFound } from "./errors.js";
import { Recent } from "./recent.js";
import { now } from "./time.js";
import type { ResourceView } from "./types.js";
import { isObject } from "./validate.js";
import { IS_WORKERD, outliveRequest } from "./workerd.js";

const FRESH_MS = 60_000;
/** Time for one read. It allows for a busy process at its start, when the first headers matter most. */
const READ_MS = 3000;
/** Time until a failed read is repeated. */
const RETRY_MS = 1000;

interface Entry<View> {
  view?: View | undefined;
  freshUntil: number;
  /** The error of the last read that failed. */
  error?: unknown;
  /** Until then, no request waits for the first read, because that has failed. */
  skippedUntil?: number;
  reading?: Promise<void> | undefined;
}

/** The last known definitions of resources, or their stats, for the local fallback and for `fetch`. */
export class ResourceCache<View = ResourceView> {
  readonly #entries = new Recent<Entry<View>>();

  constructor(
    private readonly cluster: Cluster,
    private readonly suffix: "/definition" | "/stats" = "/definition",
  ) {}

  known(name: string): View | undefined {
    return this.#entries.get(name)?.view;
  }

  store(name: string, view: unknown): void {
    if (!isObject(view) || !isObject(view.limits) || !Object.values(view.limits).every(isObject)) return;
    this.#entries.set(name, { view: view as View, freshUntil: now() + FRESH_MS });
  }

  /** Marks a definition as outdated, so that the next `refresh` reads it. */
  expire(name: string): void {
    const entry = this.#entries.get(name);
    if (entry) entry.freshUntil = 0;
  }

  /** Reads a definition unless it is fresh or all nodes are down. Concurrent calls share a request. Never rejects. */
  async refresh(name: string): Promise<void> {
    const entry = this.#entries.get(name) ?? { freshUntil: 0 };
    if (now() < entry.freshUntil || this.cluster.outages.total) return;
    this.#entries.set(name, entry);
    if (IS_WORKERD || !entry.reading) entry.reading = this.#read(name, entry);
    outliveRequest(entry.reading);
    await entry.reading;
  }

  /** Reads a definition unless it is known, or that has just failed. Never rejects. */
  async readUnknown(name: string): Promise<void> {
    const before = this.#entries.get(name);
    if (before?.view || now() < (before?.skippedUntil ?? 0)) return;
    await this.refresh(name);
    const entry = this.#entries.get(name);
    if (!entry || entry.view) return;
    entry.skippedUntil = now() + (entry.error instanceof NotFound ? RETRY_MS : FRESH_MS);
    // The read after the grant is still due.
    if (!(entry.error instanceof AuthError)) entry.freshUntil = 0;
  }

  async #read(name: string, entry: Entry<View>): Promise<void> {
    let retryMs = RETRY_MS;
    try {
      const reply = await this.cluster.call(resourceCall("GET", name, this.suffix), {
        budgetMs: READ_MS,
        share: 1 / 3,
      });
      this.store(name, reply.body);
    } catch (error) {
      entry.error = error;
      if (error instanceof AuthError) {
        retryMs = FRESH_MS;
        this.cluster.warnOnce(`cannot read the limits of ${name}: ${messageOf(error)}`, `limits ${name}`);
      }
    }
    entry.freshUntil = now() + retryMs;
    entry.reading = undefined;
  }
}
