import { readJournal } from "../api/journal.ts";
import type { LogEvent } from "../api/types.ts";
import { changed } from "./ticker.ts";

export const DECISIONS_SHOWN = 40;
/** Log entries to search, in widening steps, so that a busy resource does not load the whole journal. */
const LOOK_BACK = [256, 4_096, 65_536, Number.POSITIVE_INFINITY];
const BUDGETS_SHOWN = 3;
const BUDGET_SHOWN_MS = 60_000;

function compare(a: LogEvent, b: LogEvent): number {
  return a.log_index - b.log_index || a.ordinal - b.ordinal;
}

/** The newest events of a resource, in log order. */
export class Decisions {
  #events: LogEvent[] = [];
  /** The newest rejection by each budget. Kept apart, because grants to other tenants soon displace it. */
  #rejections: LogEvent[] = [];

  /** Adds an event, which may be old or known already. */
  add(event: LogEvent): void {
    if (event.budget) this.#addRejection(event);
    const before = this.#events.findLastIndex((known) => compare(known, event) <= 0);
    const known = this.#events[before];
    if (known && compare(known, event) === 0) return;
    this.#events.splice(before + 1, 0, event);
    if (this.#events.length > DECISIONS_SHOWN) this.#events.shift();
  }

  #addRejection(event: LogEvent): void {
    const all = [event, ...this.#rejections].sort((a, b) => compare(b, a));
    this.#rejections = all
      .filter((one, i) => all.findIndex(({ budget }) => budget === one.budget) === i)
      .slice(0, BUDGETS_SHOWN);
  }

  /** Returns the latest budgets that rejected a request in the last minute, in name order. */
  rejectingBudgets(now: number): string[] {
    const recent = this.#rejections.filter((event) => now - event.at_ms < BUDGET_SHOWN_MS);
    return recent.flatMap(({ budget }) => budget ?? []).sort();
  }

  /** The newest first. */
  newest(): LogEvent[] {
    return this.#events.toReversed();
  }

  /** Loads the events up to log index `to`, where the live stream begins. */
  async backfill(resource: string, group: string, to: number, signal: AbortSignal): Promise<void> {
    for (const entries of LOOK_BACK) {
      let found = 0;
      const add = (event: LogEvent) => {
        found += 1;
        this.add(event);
        changed();
      };
      const exhausted = await readJournal({ resource, group, from: to - entries, to }, add, signal);
      if (exhausted || found >= DECISIONS_SHOWN) return;
    }
  }
}
