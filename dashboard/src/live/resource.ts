// The state of a resource's page: its limits, its waiting and held leases, and its recent events.

import { batch, signal } from "@preact/signals";
import { get, query, resourcePath } from "../api/client.ts";
import { EventStream } from "../api/events.ts";
import { readJournal } from "../api/journal.ts";
import type { Lease, LogEvent, Page, Resource, ResourceStats } from "../api/types.ts";
import { clock } from "./clock.ts";
import { Decisions } from "./decisions.ts";
import { addSource, type Freshness } from "./freshness.ts";
import { Poll } from "./poll.ts";
import { changed } from "./ticker.ts";

/** The number of leases on a page of a list. */
export const LISTED = 100;
/** The maximum page size of a list, which a search uses. */
export const LISTED_MOST = 1_000;

export interface Snapshot {
  stats: ResourceStats;
  waiting: Page<Lease>;
  held: Page<Lease>;
  /** False if `waiting` is a later page of the queue. */
  isQueueHead: boolean;
  /** The time of the read by the browser's clock. Countdowns start from it. */
  readAt: number;
}

export class ResourceModel {
  readonly #poll = new Poll((signal) => this.#read(signal));
  /** Null while the resource is missing. The model goes on polling, and so notices its creation. */
  readonly resource = this.#poll.value;
  readonly error = this.#poll.error;
  readonly snapshot = signal<Snapshot | null>(null);
  /** The time of the newest known change of the definition. */
  readonly changedAt = signal<{ index: number; atMs: number } | null>(null);
  /** Becomes true once the resource is seen to have leases. A budget usually has none. */
  readonly hasLeases = signal(false);
  /** The number of leases to load for each list. */
  readonly limits = { waiting: LISTED, held: LISTED };
  /** The cursors that led to the page of each list. */
  readonly cursors = signal<Record<"waiting" | "held", string[]>>({ waiting: [], held: [] });
  decisions = new Decisions();

  #stream: { placement: string; close: () => void } | null = null;

  constructor(readonly name: string) {}

  /** Returns a function that stops the model. */
  start(): () => void {
    this.#poll.start();
    const unsubscribe = this.resource.subscribe((resource) => this.#follow(resource?.placement));
    return () => {
      unsubscribe();
      this.#poll.stop();
      this.#follow(undefined);
    };
  }

  /** Streams the events of the resource's placement. Without one, it ends the stream. */
  #follow(placement: string | undefined): void {
    if (placement === this.#stream?.placement) return;
    this.#stream?.close();
    this.#stream = null;
    if (placement === undefined) return;

    this.decisions = new Decisions();
    this.changedAt.value = null;
    const stop = new AbortController();
    const link = signal<Freshness>({ state: "connecting" });
    const removeSource = addSource(link);
    const stream = new EventStream({
      resources: [this.name],
      // With a region, the stream also opens for an evicted instance.
      region: placement,
      onEvent: (event) => this.#apply(event),
      onReread: () => this.#poll.soon(),
      // History is optional, and the stream reports an unreachable node.
      onStart: (at) => void this.#readPast(at, stop.signal).catch(() => {}),
      onLink: (next) => {
        link.value = next.state === "lost" ? { ...next, state: "old", readAt: next.since } : next;
      },
    });
    const close = () => {
      stream.close();
      stop.abort();
      removeSource();
    };
    this.#stream = { placement, close };
    void stream.run();
  }

  async #readPast(at: Record<string, number>, signal: AbortSignal): Promise<void> {
    const { name } = this;
    const { placement: group = "", effective_index: index = 0 } = this.resource.value ?? {};
    await this.decisions.backfill(name, group, at[group] ?? 0, signal);
    const range = { resource: name, group, from: index, to: index };
    await readJournal(range, (event) => this.#noteChange(event), signal);
  }

  #noteChange({ kind, log_index: index, at_ms: atMs }: LogEvent): void {
    if (kind !== "limit_changed" || index < (this.changedAt.value?.index ?? 0)) return;
    this.changedAt.value = { index, atMs };
  }

  #apply(event: LogEvent): void {
    clock.note(event.at_ms);
    this.decisions.add(event);
    this.#noteChange(event);
    this.#poll.soon();
    changed();
  }

  async #read(signal: AbortSignal): Promise<Resource> {
    const read = <T>(rest: string) => get<T>(resourcePath(this.name, rest), signal);
    const cursors = this.cursors.peek();
    const list = (state: "waiting" | "held") =>
      read<Page<Lease>>(
        `/leases${query({ state, limit: this.limits[state], cursor: cursors[state].at(-1) })}`,
      );
    // Only this read fails without a majority. The others would return the node's last state.
    const resource = await read<Resource>("");
    const [stats, waiting, held] = await Promise.all([
      read<ResourceStats>("/stats"),
      list("waiting"),
      list("held"),
    ]);
    batch(() => {
      this.snapshot.value = {
        stats,
        waiting,
        held,
        isQueueHead: cursors.waiting.length === 0,
        readAt: Date.now(),
      };
      if (stats.held || stats.queue_depth || stats.throughput.granted_per_s) this.hasLeases.value = true;
    });
    changed();
    // Views derive their charts and forms from the definition, so an unchanged one keeps its identity.
    const known = this.resource.peek();
    return known && JSON.stringify(known) === JSON.stringify(resource) ? known : resource;
  }

  /** Sets the number of leases to list. */
  list(state: "waiting" | "held", count: number): void {
    const before = this.limits[state];
    this.limits[state] = Math.min(LISTED_MOST, count);
    if (this.limits[state] > before) this.#poll.now();
  }

  /** Shows another page of a list. */
  turnPage(state: "waiting" | "held", cursors: string[]): void {
    this.cursors.value = { ...this.cursors.value, [state]: cursors };
    this.#poll.now();
  }

  /** Reads the definition and the usage again, after a change. */
  refresh(): void {
    this.#poll.now();
  }
}
