/**
 * Marks that tell the inner layers of a request what its outer layers know.
 *
 * One request may pass `rq.fetch` and the installed global `fetch`. It takes one lease per resource, has
 * the same tenant in each, and is billed only by the outermost lease that has a spend. If none has one, the
 * outermost with a `cost` is billed.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import type { Controls, Tenant } from "./controls.js";
import { processWide } from "./process-wide.js";
import type { Permit } from "./undici/guard.js";

export interface Marks {
  layers: readonly unknown[];
  leases: readonly OuterLease[];
  /** The `RateQueue-*` headers that an outer layer has obeyed and removed. */
  controls?: Controls;
  tenant?: Tenant;
  permit?: Permit;
}

export interface OuterLease extends Payer {
  /** The URLs of the client that holds it. */
  nodes: readonly string[];
  resource: string;
}

/** A lease, and its part in the bill of its request. */
export interface Payer {
  id: string;
  /** The budgets that it has charged, if it has a spend from prices. A `cost` alone may yield nothing. */
  paid?: readonly string[] | undefined;
  /** Set if only a `cost` prices it. `waive` takes the budgets of another lease that pays instead. */
  byCost?: { budgets: readonly string[]; waive(paid: readonly string[]): void } | undefined;
}

export const NO_MARKS: Marks = { layers: [], leases: [] };

/** Registered, so that the ESM and the CommonJS copy of this package understand each other. */
const MARKS = Symbol.for("ratequeue.marks");

type Marked = RequestInit & { [MARKS]?: Marks };

const state = processWide("marking", () => ({
  /** The marks during a call of the next `fetch`, for a wrapper that builds its own `init`. */
  current: undefined as Marks | undefined,
  /** The marks of a request that has no response yet, for a wrapper that does so asynchronously, such as msw. */
  tracked: new AsyncLocalStorage<{ url: string; marks: Marks | undefined }>(),
}));

/** With `url`, this includes the marks of a tracked request for it. */
export function marksOf(init: Marked, url?: string): Marks | undefined {
  const request = state.tracked.getStore();
  return init[MARKS] ?? state.current ?? (request?.url === url ? request?.marks : undefined);
}

/** Returns the marks of the request that the current code is passing on, whatever has become of its URL. */
export function activeMarks(): Marks | undefined {
  return state.current ?? state.tracked.getStore()?.marks;
}

/** Returns the budgets that the leases have charged, or undefined if none of them pays for the request. */
export function paidBy(leases: readonly OuterLease[]): string[] | undefined {
  return leases.some(({ paid }) => paid) ? [...new Set(leases.flatMap(({ paid }) => paid ?? []))] : undefined;
}

/** An outer lease that has only a `cost` gives way to the prices of an inner one, but not to its `cost`. */
export function choosePayer(outer: readonly Payer[], { paid, byCost }: Payer): void {
  const others = outer.flatMap((each) => each.byCost ?? []);
  if (paid) for (const other of others) other.waive(paid);
  else if (others[0]) byCost?.waive(others[0].budgets);
}

/** Keeps the marks in the asynchronous context. Use it sparingly: that slows every promise of the process. */
export async function track<T>(url: string, marks: Marks, send: () => Promise<T>): Promise<T> {
  const request: { url: string; marks: Marks | undefined } = { url, marks };
  try {
    return await state.tracked.run(request, send);
  } finally {
    // Sockets and timers keep the context, and may later start other requests.
    request.marks = undefined;
  }
}

/** Tracks a request from here on, in a context that has lost it. */
export function retrack(request: { url: string; readonly marks: Marks | undefined }): void {
  state.tracked.enterWith(request);
}

export function sendMarked<Input, Result>(
  send: (input: Input, init: RequestInit) => Result,
  input: Input,
  init: RequestInit,
  marks: Marks,
): Result {
  const before = state.current;
  const marked: Marked = { ...init, [MARKS]: marks };
  state.current = marks;
  try {
    return send(input, marked);
  } finally {
    state.current = before;
  }
}
