// The state of a resource's page: its limits, its waiting and held leases, and its recent events.

import { batch, signal } from "@preact/signals";
import { ApiError, failureWords, get, query, resourcePath, TimeoutError } from "../api/client.ts";
import { EventStream, type Link } from "../api/events.ts";
import { readJournal } from "../api/journal.ts";
import type { Lease, LogEvent, Page, Resource, ResourceStats } from "../api/types.ts";
import { clock } from "./clock.ts";
import { cluster } from "./cluster.ts";
import { Decisions } from "./decisions.ts";
import { changed } from "./ticker.ts";

/** The number of leases that a list shows initially. */
export const LISTED = 100;
/** The maximum page size of a list. */
export const LISTED_MOST = 1_000;
/** The delay from an event to the reload of the lists, which batches bursts of events. */
const GATHER_MS = 100;
/** The minimum interval between reloads under continuous events. */
const BUSY_MS = 1_000;
/** The poll interval while there are waiters or a rate is in use, because rates refill without an event. */
const WHILE_WAITING_MS = 2_000;
const WHILE_IDLE_MS = 10_000;
const RETRY_MS = 2_000;

export interface Snapshot {
  stats: ResourceStats;
  waiting: Page<Lease>;
  held: Page<Lease>;
  /** The time of the read by the browser's clock. Countdowns start from it. */
  readAt: number;
}

export class ResourceModel {
  readonly resource = signal<Resource | null>(null);
  readonly snapshot = signal<Snapshot | null>(null);
  readonly link = signal<Link>({ state: "connecting" });
  readonly error = signal<{ text: string; missing: boolean } | null>(null);
  /** The time of the newest known change of the definition. */
  readonly changedAt = signal<{ index: number; atMs: number } | null>(null);
  /** Becomes true once the resource is seen to have leases. A budget usually has none. */
  readonly hasLeases = signal(false);
  readonly decisions = new Decisions();
  /** The number of leases to load for each list. */
  readonly limits = { waiting: LISTED, held: LISTED };

  #stream: EventStream | null = null;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #readAt = 0;
  #reading = false;
  #stale = false;
  #stop = new AbortController();

  constructor(readonly name: string) {}

  async start(): Promise<void> {
    await this.readResource();
    if (this.#stop.signal.aborted || this.error.value?.missing) return;
    if (!this.resource.value) {
      // The resource's region is not known yet, so the stream cannot be requested.
      this.#timer = setTimeout(() => void this.start(), RETRY_MS);
      return;
    }
    this.#open();
    this.#schedule(WHILE_IDLE_MS);
  }

  close(): void {
    this.#stream?.close();
    this.#stop.abort();
    clearTimeout(this.#timer);
  }

  /** The region to stream from, if the serving node does not host the resource. */
  get region(): string | undefined {
    const placement = this.resource.value?.placement;
    const groups = cluster.value?.groups;
    return placement && groups && !(placement in groups) ? placement : undefined;
  }

  #open(): void {
    this.#stream = new EventStream({
      resources: [this.name],
      // With a region, the stream also opens for an evicted instance.
      region: this.resource.value?.placement,
      onEvent: (event) => this.#apply(event),
      onReread: () => this.refresh(),
      // History is optional, and the stream reports an unreachable node.
      onStart: (at) => void this.#readPast(at).catch(() => {}),
      onLink: (link) => {
        this.link.value = link;
      },
    });
    void this.#stream.run();
  }

  async #readPast(at: Record<string, number>): Promise<void> {
    const { name } = this;
    const { placement: group = "", effective_index: index = 0 } = this.resource.value ?? {};
    await this.decisions.backfill(name, group, at[group] ?? 0, this.#stop.signal);
    const range = { resource: name, group, from: index, to: index };
    await readJournal(range, (event) => this.#noteChange(event), this.#stop.signal);
  }

  #noteChange({ kind, log_index: index, at_ms: atMs }: LogEvent): void {
    if (kind !== "limit_changed" || index < (this.changedAt.value?.index ?? 0)) return;
    this.changedAt.value = { index, atMs };
  }

  #apply(event: LogEvent): void {
    clock.note(event.at_ms);
    this.decisions.add(event);
    this.#noteChange(event);
    if (event.kind === "limit_changed") void this.readResource();
    if (event.kind === "deleted") {
      this.error.value = { text: "The resource was deleted.", missing: true };
      this.close();
      return;
    }
    // Reload soon if the result is already stale.
    if (!this.#stale && !this.#reading) this.#schedule(this.#untilNext());
    this.#stale = true;
    changed();
  }

  #untilNext(): number {
    return Math.max(GATHER_MS, this.#readAt + BUSY_MS - Date.now());
  }

  /** Reloads now, or as soon as the current load has finished. */
  #now(): void {
    this.#stale = true;
    if (this.#reading) this.#readAt = 0;
    else this.#schedule(0);
  }

  #schedule(ms: number): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => void this.#round(), ms);
  }

  async #round(): Promise<void> {
    if (this.#stop.signal.aborted) return;
    if (!document.hidden) await this.read();
    // A change of a template or a plan reaches its followers without an event.
    const { template, follows, plan } = this.resource.value ?? {};
    if (!document.hidden && (template || follows || plan)) await this.readResource();
    const stats = this.snapshot.value?.stats;
    const waits = stats?.queue_depth || stats?.paused || stats?.recent?.throttled || stats?.lanes;
    const limits = Object.entries(this.resource.value?.limits ?? {});
    const refills = limits.some(([name, limit]) => limit.window_ms && stats?.limits[name]?.used);
    // The charges of a budget change its usage without an event.
    const changes = waits || refills || limits.some(([, limit]) => limit.period);
    const next = this.#stale ? this.#untilNext() : changes ? WHILE_WAITING_MS : WHILE_IDLE_MS;
    if (!this.#stop.signal.aborted) this.#schedule(next);
  }

  async readResource(): Promise<void> {
    try {
      this.resource.value = await get<Resource>(resourcePath(this.name), this.#stop.signal);
      this.error.value = null;
    } catch (error) {
      this.#fail(error);
    }
  }

  #readList(state: "waiting" | "held"): Promise<Page<Lease>> {
    const path = resourcePath(
      this.name,
      `/leases${query({ state, limit: Math.min(LISTED_MOST, this.limits[state]) })}`,
    );
    return get<Page<Lease>>(path, this.#stop.signal);
  }

  async read(): Promise<void> {
    this.#reading = true;
    this.#stale = false;
    this.#readAt = Date.now();
    try {
      const stats = get<ResourceStats>(resourcePath(this.name, "/stats"), this.#stop.signal);
      const [now, waiting, held] = await Promise.all([
        stats,
        this.#readList("waiting"),
        this.#readList("held"),
      ]);
      batch(() => {
        this.snapshot.value = { stats: now, waiting, held, readAt: Date.now() };
        if (now.held || now.queue_depth || now.throughput.granted_per_s) this.hasLeases.value = true;
        this.error.value = null;
      });
      changed();
    } catch (error) {
      this.#fail(error);
    } finally {
      this.#reading = false;
    }
  }

  #fail(error: unknown): void {
    if (this.#stop.signal.aborted) return;
    const missing = error instanceof ApiError && error.problem.code === "resource-not-found";
    // Keep the last data. The banner reports an unreachable node, but not a single request that hangs.
    const isLate = error instanceof TimeoutError;
    if (missing || isLate || this.snapshot.value === null)
      this.error.value = { text: failureWords(error), missing };
  }

  /** Sets the number of leases to list. */
  list(state: "waiting" | "held", count: number): void {
    const before = this.limits[state];
    this.limits[state] = Math.min(LISTED_MOST, count);
    if (this.limits[state] > before) this.#now();
  }

  /** Reads the definition and the usage again, after a change. */
  refresh(): void {
    void this.readResource();
    this.#now();
  }
}
