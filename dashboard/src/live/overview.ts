// Keeps the board up to date with one list, one series, one stream, and a slow poll of the visible rows.

import { signal } from "@preact/signals";
import { ApiError, failureWords, get, query, resourcePath, TimeoutError } from "../api/client.ts";
import { EventStream, type Link } from "../api/events.ts";
import { readJournal } from "../api/journal.ts";
import type { LogEvent, Page, Resource, ResourceStats, StatsRange, Template } from "../api/types.ts";
import { hasPrefix, startOf } from "../words/role.ts";
import { Board } from "./board.ts";
import { clock } from "./clock.ts";
import { cluster, readCluster, readNodes } from "./cluster.ts";
import { RING_S } from "./ring.ts";
import { findInstances } from "./search.ts";
import { changed } from "./ticker.ts";

const POLL_MS = 2_000;
const FIRST_POLL_MS = 300;
/** The minimum interval between attempts to list a region that was unreachable. */
const RELIST_MS = 15_000;
const PAGE = 1_000;
/** More names would make the URL too long, and no screen shows more rows. */
const POLLED_MOST = 60;
/** The rows whose own statistics one poll reads. Each costs a request. */
const STATS_PER_POLL = 3;
/** The log entries to search for rejections from before the stream started. */
const LOOK_BACK = 16_384;

export class Overview {
  readonly board = new Board();
  readonly link = signal<Link>({ state: "connecting" });
  readonly loading = signal(true);
  readonly error = signal<string | null>(null);
  readonly unreachable = signal<string[]>([]);
  /** The names of the rows on the screen, set by the table. */
  visible: string[] = [];

  #stream: EventStream | null = null;
  #poll: ReturnType<typeof setTimeout> | undefined;
  #wanted = new Set<string>();
  #stop = new AbortController();
  #readAt = 0;
  /** The end of the series that have been loaded. */
  #seriesEnd = 0;
  /** True once the series have been reloaded after the start. */
  #settled = true;
  /** The end of the series that have been loaded from other regions. */
  #farEnds = new Map<string, number>();
  /** The end of the global series that have been searched for reported rejections. */
  #reportedEnd: number | undefined;
  #round = 0;
  #templates: Template[] = [];
  #templatesChanged = false;
  /** The log index of each group at the start of the stream, until the earlier rejections are read. */
  #startedAt: Record<string, number> = {};

  constructor(readonly region: string) {}

  start(): void {
    this.#stream = new EventStream({
      region: this.region || undefined,
      onEvent: (event) => this.#apply(event),
      onReread: () => void this.#read(),
      onStart: (at) => {
        this.board.clearRejections();
        this.#startedAt = at;
      },
      onLink: (link) => {
        this.link.value = link;
      },
    });
    void this.#stream.run();
    this.#later();
  }

  close(): void {
    this.#stream?.close();
    this.#stop.abort();
    clearTimeout(this.#poll);
  }

  /** Adds rows for the idle instances that match a search text. */
  async search(text: string, signal: AbortSignal): Promise<void> {
    this.board.setFound(text ? await findInstances(this.board.prefixes, text, signal) : []);
    this.board.markBudgets(this.#templates);
    changed();
  }

  #apply(event: LogEvent): void {
    const unread = this.board.apply(event);
    if (unread !== null) this.#wanted.add(unread);
    if (event.template && !event.resource) this.#templatesChanged = true;
    if (event.kind === "leader_changed") void readCluster().then(readNodes);
    changed();
  }

  async #read(): Promise<void> {
    try {
      const names = await this.#readList();
      await this.#readSeries();
      this.board.keepOnly(names);
      this.#settled = false;
      this.#readAt = Date.now();
      this.error.value = null;
      // Load the queue heads soon after the first rows appear.
      this.#later(FIRST_POLL_MS);
    } catch (error) {
      if (!this.#stop.signal.aborted) this.error.value = failureWords(error);
    } finally {
      this.loading.value = false;
      changed();
    }
  }

  async #readTemplates(): Promise<void> {
    this.#templatesChanged = false;
    const templates: Template[] = [];
    let cursor: string | null = null;
    do {
      const path: string = `/v1/templates${query({ limit: PAGE, cursor })}`;
      const page: Page<Template> = await get(path, this.#stop.signal);
      templates.push(...page.items.filter(hasPrefix));
      cursor = page.next_cursor;
    } while (cursor);
    const copied = templates.filter((template) => template.regional_copies);
    this.board.setPrefixes(new Set(templates.map(startOf)), new Set(copied.map(startOf)));
    this.#templates = templates;
  }

  #take(spec: Resource): void {
    if (spec.template) this.board.markInstance(spec.name);
    else this.board.upsert(spec);
  }

  async #readList(): Promise<Set<string>> {
    await this.#readTemplates();
    const instances = this.board.prefixes.size > 0 ? "false" : undefined;
    const names = new Set<string>();
    let cursor: string | null = null;
    do {
      const path: string = `/v1/resources${query({ limit: PAGE, cursor, instances })}`;
      const page: Page<Resource> = await get(path, this.#stop.signal);
      for (const spec of page.items) {
        this.#take(spec);
        names.add(spec.name);
      }
      this.unreachable.value = page.unreachable ?? [];
      cursor = page.next_cursor;
      changed();
    } while (cursor);

    // Keep the rows of a region that did not respond.
    for (const row of this.board.rows.values()) {
      if (this.unreachable.value.includes(row.placement)) names.add(row.name);
    }
    return names;
  }

  async #readSeries(afterMs?: number): Promise<void> {
    const path = `/v1/stats${query({
      range: `${RING_S}s`,
      limit: PAGE,
      region: this.region,
      after_ms: afterMs,
    })}`;
    const stats = await get<StatsRange>(path, this.#stop.signal);
    clock.note(stats.end_ms);
    this.#seriesEnd = stats.end_ms;
    this.board.take(stats, true);
    this.board.settleIdle(Object.keys(stats.index), Object.keys(stats.resources).length < PAGE);
    // History is optional, and the stream reports an unreachable node.
    if (stats.total.rejected.some(Boolean)) void this.#readRejections().catch(() => {});
  }

  /** Reads the rejections from before the stream started, because the series do not name their budgets. */
  async #readRejections(): Promise<void> {
    const groups = Object.entries(this.#startedAt);
    this.#startedAt = {};
    for (const [group, to] of groups) {
      await readJournal(
        { kinds: ["rejected"], group, from: to - LOOK_BACK, to },
        (event) => this.board.countRejection(event),
        this.#stop.signal,
      );
    }
  }

  #later(ms = POLL_MS): void {
    clearTimeout(this.#poll);
    if (this.#stop.signal.aborted) return;
    this.#poll = setTimeout(() => void this.#refresh().finally(() => this.#later()), ms);
  }

  /** Polls the visible rows and one other region, unless the tab is hidden or the stream is down. */
  async #refresh(): Promise<void> {
    if (document.hidden || this.link.value.state !== "live" || this.loading.value) return;
    // Load everything again after a failed load or a timeout.
    if (this.error.value) return this.#read();
    const hasReturned = this.unreachable.value.some((name) => cluster.value?.regions[name]?.reachable);
    if (hasReturned && Date.now() - this.#readAt > RELIST_MS) return this.#read();
    try {
      if (this.#templatesChanged) await this.#readTemplates();
      await this.#readWanted();
      this.board.markBudgets(this.#templates);
      void this.#readStats();
      await this.#readVisible();
      await this.#readReported();
      await this.#readFar();
      this.board.dropIdleInstances(clock.now());
      // The first load saw only a part of the second in which the stream started.
      if (!this.#settled && Date.now() - this.#readAt > POLL_MS) {
        this.#settled = true;
        await this.#readSeries(this.#seriesEnd - 1_000);
      }
    } catch (error) {
      // The next poll retries. The stream reports an unreachable node, but not a single request that hangs.
      if (error instanceof TimeoutError) this.error.value = failureWords(error);
    }
    changed();
  }

  async #readVisible(): Promise<void> {
    const names = this.visible.slice(0, POLLED_MOST);
    if (names.length === 0) return;
    const path = `/v1/stats${query({
      range: "1m",
      resource: names,
      region: this.region,
      // Two buckets are enough for the latest values.
      after_ms: Math.round(clock.now()) - 3_000,
    })}`;
    const stats = await get<StatsRange>(path, this.#stop.signal);
    this.board.take(stats, false);
    this.board.takeHeads(names, stats.heads ?? {});
  }

  /** Reads the statistics of the visible rows that need them, in turn. A row keeps its figures on an error. */
  async #readStats(): Promise<void> {
    const rows = this.visible
      .flatMap((name) => this.board.rows.get(name) ?? [])
      .filter((row) => this.board.needsStats(row))
      .sort((a, b) => a.polledAt - b.polledAt);
    const signal = AbortSignal.any([this.#stop.signal, AbortSignal.timeout(POLL_MS)]);
    const reads = rows.slice(0, STATS_PER_POLL).map(async (row) => {
      row.polledAt = Date.now();
      row.takeStats(await get<ResourceStats>(resourcePath(row.name, "/stats"), signal));
    });
    await Promise.allSettled(reads);
    changed();
  }

  /** Polls the global group for the rejections by regional copies, which may be in any region. */
  async #readReported(): Promise<void> {
    if (!this.board.hasAnyCopies()) return;
    const parameters = { range: "1m", limit: PAGE, region: "global", after_ms: this.#reportedEnd };
    const stats = await get<StatsRange>(`/v1/stats${query(parameters)}`, this.#stop.signal);
    this.#reportedEnd = stats.end_ms;
    this.board.takeReported(stats);
  }

  /** The node streams only its own groups, so the other regions are polled in turn. */
  async #readFar(): Promise<void> {
    const view = cluster.value;
    if (!view || this.region) return;
    const far: string[] = [];
    for (const [name, { reachable }] of Object.entries(view.regions)) {
      if (Object.hasOwn(view.groups, name)) continue;
      if (reachable) far.push(name);
      else this.#loseFar(name);
    }
    const name = far[this.#round++ % far.length];
    if (name === undefined) return;

    const after = this.#farEnds.get(name);
    const path = `/v1/stats${query({ range: `${RING_S}s`, limit: PAGE, region: name, after_ms: after })}`;
    const stats = await get<StatsRange>(path, this.#stop.signal).catch(() => null);
    if (!stats) return this.#loseFar(name);
    this.#farEnds.set(name, stats.end_ms);
    this.board.takePolled(name, stats);
    this.board.settleIdle([name], Object.keys(stats.resources).length < PAGE);
  }

  #loseFar(region: string): void {
    if (this.#farEnds.delete(region)) this.board.markUnknown(region);
  }

  /** Loads the limits of new or changed resources. If there are many, it loads the whole list. */
  async #readWanted(): Promise<void> {
    const wanted = [...this.#wanted];
    this.#wanted.clear();
    if (wanted.length > 5) {
      await this.#readList();
      return;
    }
    for (const name of wanted) await this.readOne(name);
  }

  async readOne(name: string): Promise<void> {
    try {
      this.#take(await get<Resource>(resourcePath(name), this.#stop.signal));
    } catch (error) {
      if (error instanceof ApiError && error.status === 404) this.board.remove(name);
    }
    changed();
  }
}
