// The state of the overview, with one row per resource. Rows are plain objects that are updated in place, and
// views read them on each tick. A thousand events per second therefore cost a thousand assignments and four
// paints.

import type { Head, LogEvent, Pause, Resource, ResourceStats, Series, StatsRange } from "../api/types.ts";
import { budgetMatcher } from "../words/budgets.ts";
import { textOf } from "../words/names.ts";
import { clock } from "./clock.ts";
import { LastMinute } from "./recent.ts";
import { Ring } from "./ring.ts";

export type Failure = "timeouts" | "throttled" | "rejected";

/** Recent rejections by budgets, with the name of the other side of the latest one. */
interface Rejections {
  counts: LastMinute;
  other: string;
}

export class Row {
  depth: number | null = null;
  /** The waiters that also wait for an earlier resource of their pool. */
  duplicates = 0;
  held: number | null = null;
  utilization: { name: string; ratio: number } | null = null;
  /** The head of the queue at the last poll of this resource. */
  head: Head | null = null;
  /** The time of the queue depth, by the node's clock. */
  atMs = 0;
  /** The wait of the oldest waiter at the last poll. With lanes or priorities, it may not be the head. */
  oldestWaitMs = 0;
  /** The time of the last request for the resource's own statistics, by the browser's clock. */
  polledAt = 0;
  /** The end of the last poll of the resource's region, in seconds. Null if its events are streamed. */
  polledUntil: number | null = null;
  /** The requests to this resource that a budget rejected. */
  byBudget: Rejections | null = null;
  /** The requests to other resources that this one rejected as their budget. */
  asBudget: Rejections | null = null;
  /** The rejections that all regions have reported, if this is a budget with regional copies. */
  reported: LastMinute | null = null;
  /** True if a resource or a template names this one as its budget. */
  isBudget = false;
  paused: Pause | null = null;
  /** Set once the server has a series for the resource. */
  recent: Record<Failure | "wait", LastMinute> | null = null;
  #ring: Ring | null = null;
  /** The name and its text, for the filter. */
  readonly lower: string;

  constructor(
    readonly name: string,
    public placement: string,
    public spec: Resource | null,
  ) {
    this.lower = [...new Set([name, textOf(name)])].join("\n").toLowerCase();
  }

  /** The waiters that a total counts here, so that it counts each request once. */
  get requests(): number {
    return Math.max(0, (this.depth ?? 0) - this.duplicates);
  }

  /** Created lazily, because most resources are idle. */
  get ring(): Ring {
    this.#ring ??= new Ring();
    return this.#ring;
  }

  get hasRing(): boolean {
    return this.#ring !== null;
  }

  /** Returns the second at which the row's time windows end. The seconds since a poll are unknown, not idle. */
  windowEnd(nowSecond: number): number {
    return this.polledUntil ?? nowSecond;
  }

  /** Counts one kind of failure in the last minute. Null if the state is unknown. */
  failures(kind: Failure, nowSecond: number): number | null {
    if (this.depth === null) return null;
    const own = this.recent?.[kind].total(this.windowEnd(nowSecond)) ?? 0;
    if (kind !== "rejected") return own;
    // The series includes rejections by budgets, but lags behind the events.
    const byBudget = this.byBudget?.counts.total(nowSecond) ?? 0;
    const asBudget = this.asBudget?.counts.total(nowSecond) ?? 0;
    return Math.max(own, byBudget) + Math.max(asBudget, this.reported?.total(nowSecond) ?? 0);
  }

  /** Describes the latest rejection by a budget. Null if there was none in the last minute. */
  budgetWords(nowSecond: number): string | null {
    if (this.asBudget?.counts.total(nowSecond)) return `rejected requests to ${textOf(this.asBudget.other)}`;
    if (this.reported?.total(nowSecond)) return "rejected requests as a budget";
    if (this.byBudget?.counts.total(nowSecond)) return `rejected by ${textOf(this.byBudget.other)}`;
    return null;
  }

  /** Rejections by the resource's own limits do not count: they are routine for clients that never wait. */
  isFailing(nowSecond: number): boolean {
    return Boolean(
      this.failures("timeouts", nowSecond) ||
        this.failures("throttled", nowSecond) ||
        this.budgetWords(nowSecond),
    );
  }

  /** Returns the highest p99 wait of the last minute, or the wait of the oldest waiter if that is longer. */
  waitMs(nowSecond: number): number | null {
    if (this.depth === null) return null;
    const granted = this.recent?.wait.highest(this.windowEnd(nowSecond)) ?? 0;
    if (this.depth === 0) return granted;
    // Until the first poll, the wait of a queue is unknown rather than 0.
    return Math.max(granted, this.head?.waited_ms ?? 0, this.oldestWaitMs) || null;
  }

  /** Applies the resource's own statistics, for the figures that its series lacks. */
  takeStats(stats: ResourceStats): void {
    this.oldestWaitMs = stats.oldest_wait_ms;
    this.depth ??= stats.queue_depth;
    this.held ??= stats.held;
    this.paused = stats.paused ?? null;
    const limits = Object.entries(stats.limits).map(([name, now]) => [name, [now.quota_utilization]]);
    this.utilization = fullestOf(Object.fromEntries(limits));
  }

  rate(nowSecond: number): number | null {
    if (this.depth === null) return null;
    return this.#ring?.rate(this.windowEnd(nowSecond)) ?? 0;
  }
}

const collator = new Intl.Collator("en", { numeric: true });

/** Sorts `a-2` before `a-10`. Names that compare equal in the locale still get a stable order. */
export function compareNames(a: string, b: string): number {
  return collator.compare(a, b) || (a < b ? -1 : a > b ? 1 : 0);
}

/** Clients create instances of templates, so only this many active ones get a row. */
export const INSTANCE_ROWS_MAX = 2_000;
/** Further rows for budgets that reject requests, so that healthy instances cannot hide them. */
export const BUDGET_ROWS_EXTRA = 200;
/** An instance loses its row after this long without a lease or an event. */
const INSTANCE_IDLE_MS = 60_000;

export class Board {
  /** The prefixes of all templates. */
  prefixes = new Set<string>();
  /** The prefixes of the templates with regional copies. */
  #copied = new Set<string>();
  /** The rows of instances. They have no `spec`. */
  readonly instances = new Set<Row>();
  readonly rows = new Map<string, Row>();
  /** The same rows, sorted by name. */
  readonly byName: Row[] = [];
  /** Incremented when rows are added or removed. */
  shape = 0;
  /** The instances that the current search found. They keep their rows while idle. */
  #found = new Set<string>();

  upsert(spec: Resource): Row {
    const row = this.rows.get(spec.name) ?? this.#add(new Row(spec.name, spec.placement, spec));
    this.instances.delete(row);
    row.spec = spec;
    if (row.placement !== spec.placement) row.polledUntil = null;
    row.placement = spec.placement;
    row.paused = spec.paused ?? null;
    return row;
  }

  #add(row: Row): Row {
    this.rows.set(row.name, row);
    this.byName.splice(this.#placeOf(row.name), 0, row);
    this.shape += 1;
    return row;
  }

  /** Sets the template prefixes. Rows that events created under a new prefix become its instances. */
  setPrefixes(prefixes: Set<string>, copied = new Set<string>()): void {
    this.prefixes = prefixes;
    this.#copied = copied;
    for (const row of this.rows.values()) {
      if (!row.spec && this.#matchesTemplate(row.name)) this.instances.add(row);
    }
  }

  #matchesTemplate(name: string): boolean {
    return this.#prefixOf(name) !== null;
  }

  /** Returns the longest template prefix of a name. */
  #prefixOf(name: string): string | null {
    if (this.prefixes.size === 0) return null;
    for (let end = name.length; end >= 0; end--) {
      if (this.prefixes.has(name.slice(0, end))) return name.slice(0, end);
    }
    return null;
  }

  /** Returns true if the name is a budget with regional copies. */
  hasCopies(name: string): boolean {
    const spec = this.rows.get(name)?.spec;
    if (spec) return spec.regional_copies === true;
    const prefix = this.#copied.size > 0 ? this.#prefixOf(name) : null;
    return prefix !== null && this.#copied.has(prefix);
  }

  /** Returns true if any template or resource has regional copies. */
  hasAnyCopies(): boolean {
    return this.#copied.size > 0 || this.byName.some((row) => row.spec?.regional_copies);
  }

  #addInstance(name: string, placement: string, max = INSTANCE_ROWS_MAX): Row | undefined {
    if (this.instances.size >= max) return undefined;
    const row = this.#add(new Row(name, placement, null));
    this.instances.add(row);
    return row;
  }

  /** Adds the row of an instance that has rejected a request to a resource of `group`. */
  #addBudget(name: string, group: string): Row | undefined {
    const placement = this.hasCopies(name) ? "global" : group;
    return this.#addInstance(name, placement, INSTANCE_ROWS_MAX + BUDGET_ROWS_EXTRA);
  }

  /** Marks the rows that these templates, or other rows, name as budgets. */
  markBudgets(templates: Resource[]): void {
    const isBudget = budgetMatcher([...templates, ...this.byName.flatMap((row) => row.spec ?? [])]);
    for (const row of this.byName) row.isBudget = isBudget(row.name);
  }

  /** Replaces the results of the search, which bounds their number. */
  setFound(instances: Resource[]): void {
    this.#found = new Set(instances.map(({ name }) => name));
    for (const { name, placement } of instances) {
      if (!this.rows.has(name)) this.#addInstance(name, placement, Number.POSITIVE_INFINITY);
    }
  }

  /** Returns true if a row shows figures that only the resource's own statistics have. */
  needsStats(row: Row): boolean {
    return Boolean(
      row.depth || row.isBudget || row.asBudget || this.#found.has(row.name) || (row.paused && !row.recent),
    );
  }

  /** Counts a rejection by a budget for both sides. A budget has no events, so this also creates its row. */
  countRejection({ kind, resource, budget, group, reason, at_ms: atMs }: LogEvent): void {
    if (kind !== "rejected" || !resource || !budget || clock.now() - atMs > INSTANCE_IDLE_MS) return;
    const counted = (old: Rejections | null, other: string): Rejections => {
      const counts = old?.counts ?? new LastMinute();
      counts.add(Math.floor(atMs / 1_000));
      return { counts, other };
    };
    const row = this.rows.get(resource);
    if (row) row.byBudget = counted(row.byBudget, budget);

    if (reason === "resource-not-found") return;
    if (!this.rows.has(budget) && this.#matchesTemplate(budget)) {
      this.#addBudget(budget, group);
    }
    const own = this.rows.get(budget);
    if (!own) return;
    own.asBudget = counted(own.asBudget, resource);
    own.depth ??= 0;
    own.atMs = Math.max(own.atMs, atMs);
  }

  /** Clears the rejections by budgets, before they are read again from the journal. */
  clearRejections(): void {
    for (const row of this.rows.values()) {
      row.byBudget = null;
      row.asBudget = null;
    }
  }

  /** Turns a row into that of an instance, once the server reports it as one. */
  markInstance(name: string): void {
    const row = this.rows.get(name);
    if (!row) return;
    row.spec = null;
    this.instances.add(row);
  }

  /** Removes the rows of idle instances, which the server evicts without an event. */
  dropIdleInstances(now: number): void {
    for (const row of this.instances) {
      if (this.#found.has(row.name)) continue;
      if (!row.depth && !row.held && !row.paused && now - row.atMs > INSTANCE_IDLE_MS) this.remove(row.name);
    }
  }

  /** Removes the rows that a fresh list no longer contains. */
  keepOnly(names: Set<string>): void {
    for (const row of this.rows.values()) {
      // A row without limits was created by an event after the list was read.
      if (!names.has(row.name) && row.spec) this.remove(row.name);
    }
  }

  remove(name: string): void {
    const row = this.rows.get(name);
    if (!row) return;
    this.rows.delete(name);
    this.instances.delete(row);
    this.byName.splice(this.#placeOf(name), 1);
    this.shape += 1;
  }

  /** Returns the number of names that sort before this one. */
  #placeOf(name: string): number {
    let [from, to] = [0, this.byName.length];
    while (from < to) {
      const middle = (from + to) >> 1;
      if (compareNames((this.byName[middle] as Row).name, name) < 0) from = middle + 1;
      else to = middle;
    }
    return from;
  }

  /** Returns the resource's name if its limits must be reloaded because it is new or has changed. */
  apply(event: LogEvent): string | null {
    clock.note(event.at_ms);
    const name = event.resource;
    if (name === undefined) return null;
    if (event.kind === "deleted") {
      this.remove(name);
      return null;
    }

    const known = this.rows.get(name);
    const isInstance = !known && event.kind !== "limit_changed" && this.#matchesTemplate(name);
    const row =
      known ??
      (isInstance ? this.#addInstance(name, event.group) : this.#add(new Row(name, event.group, null)));
    this.countRejection(event);
    if (!row) return null;
    // The events of one resource arrive in log order.
    row.depth = event.queue_depth ?? row.depth;
    row.duplicates = event.queue_duplicates ?? 0;
    row.held = event.held ?? row.held;
    row.atMs = event.at_ms;
    row.polledUntil = null;
    if (event.kind === "paused" || event.kind === "resumed") row.paused = event.paused ?? null;
    if (row.depth === 0) row.oldestWaitMs = 0;
    row.ring.record(Math.floor(event.at_ms / 1_000), row.depth ?? 0, event.kind === "granted" ? 1 : 0);
    return (!known && !isInstance) || event.kind === "limit_changed" ? name : null;
  }

  /** Applies the server's counters, except where a newer event has arrived. */
  take(stats: StatsRange, first: boolean): void {
    const endSecond = Math.floor(stats.end_ms / 1_000) - 1;
    for (const [name, series] of Object.entries(stats.resources)) {
      let row = this.rows.get(name);
      if (!row && isActive(series) && this.#matchesTemplate(name)) {
        row = this.#addInstance(name, series.group ?? "");
        if (row) row.atMs = stats.end_ms;
      }
      if (row) takeSeries(row, series, stats.end_ms, endSecond, first);
    }
  }

  /** Applies the charges and rejections that regional copies have reported, for which the node has no events. */
  takeReported(stats: StatsRange): void {
    const endSecond = Math.floor(stats.end_ms / 1_000) - 1;
    for (const [name, series] of Object.entries(stats.resources)) {
      const rejects = series.rejected_as_budget?.some(Boolean);
      if (!(rejects || isCharged(series)) || !this.hasCopies(name)) continue;
      const row =
        this.rows.get(name) ??
        (rejects ? this.#addBudget(name, "global") : this.#addInstance(name, "global"));
      if (!row) continue;
      row.reported ??= new LastMinute();
      row.reported.fill(endSecond, series.rejected_as_budget);
      takeSeries(row, series, stats.end_ms, endSecond, false);
      row.atMs = Math.max(row.atMs, stats.end_ms);
    }
  }

  /** Applies a poll of a region whose events are not streamed. */
  takePolled(region: string, stats: StatsRange): void {
    this.take(stats, true);
    for (const row of this.rows.values()) {
      if (row.placement !== region) continue;
      row.polledUntil = Math.floor(stats.end_ms / 1_000);
      const series = this.instances.has(row) && stats.resources[row.name];
      if (series && isActive(series)) row.atMs = stats.end_ms;
    }
  }

  /** Clears the figures of a region that cannot be polled, so that its last ones do not pass for current. */
  markUnknown(region: string): void {
    for (const row of this.rows.values()) {
      if (row.placement !== region) continue;
      row.depth = null;
      row.held = null;
      row.utilization = null;
    }
  }

  /** Applies the queue heads of these resources. */
  takeHeads(names: string[], heads: Record<string, Head>): void {
    for (const name of names) {
      const row = this.rows.get(name);
      if (row) row.head = heads[name] ?? null;
    }
  }

  /** A resource without a series is idle, unless the server is already tracking its maximum. */
  settleIdle(groups: string[], followedAll: boolean): void {
    if (!followedAll) return;
    for (const row of this.rows.values()) {
      if (row.depth === null && groups.includes(row.placement)) {
        row.depth = 0;
        row.held ??= 0;
      }
    }
  }
}

function isActive(series: Series): boolean {
  return [series.queue_depth, series.held, series.granted, series.rejected].some((column) =>
    column.some(Boolean),
  );
}

/** Returns true if the usage of a limit rose, which is the only sign that a budget was charged. */
function isCharged(series: Series): boolean {
  return Object.values(series.quota_utilization ?? {}).some((column) =>
    column.some((share, i) => share !== null && share > (column[i - 1] ?? share)),
  );
}

function lastKnown(column: (number | null)[] | undefined): number | null {
  for (let i = (column?.length ?? 0) - 1; i >= 0; i--) {
    const value = column?.[i];
    if (value != null) return value;
  }
  return null;
}

function takeSeries(row: Row, series: Series, endMs: number, endSecond: number, first: boolean): void {
  const depth = lastKnown(series.queue_depth);
  if (endMs >= row.atMs || row.depth === null) {
    row.depth = depth ?? row.depth;
    row.duplicates = series.queue_duplicates ?? 0;
    row.held = lastKnown(series.held) ?? row.held;
  }
  row.paused = series.paused ?? null;
  row.recent ??= {
    timeouts: new LastMinute(),
    throttled: new LastMinute(),
    rejected: new LastMinute(),
    wait: new LastMinute(),
  };
  row.recent.wait.fill(endSecond, series.wait_p99_ms);
  row.recent.timeouts.fill(endSecond, series.timed_out);
  row.recent.throttled.fill(endSecond, series.throttled);
  const rejected = series.rejected.map((all, i) => (all ?? 0) - (series.timed_out?.[i] ?? 0));
  row.recent.rejected.fill(endSecond, rejected);
  if (first) row.ring.fill(endSecond, series.queue_depth, series.granted);
  row.utilization = fullestOf(series.quota_utilization ?? {}) ?? row.utilization;
}

function fullestOf(utilization: Record<string, (number | null)[]>): Row["utilization"] {
  let most: Row["utilization"] = null;
  for (const [name, column] of Object.entries(utilization)) {
    const ratio = lastKnown(column);
    if (ratio !== null && (!most || ratio > most.ratio)) most = { name, ratio };
  }
  return most;
}
