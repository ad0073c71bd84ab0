/**
 * Marks that tell the inner layers of a request which layers it has passed, and which leases they hold.
 * One request may pass `rq.fetch` and the installed global `fetch`, and takes one lease per resource.
 */

import { AsyncLocalStorage } from "node:async_hooks";

/** Registered, so that the ESM and the CommonJS copy of this package understand each other. */
const MARKS = Symbol.for("ratequeue.marks");

type Marked = RequestInit & { [MARKS]?: readonly unknown[] };

/** The marks during a call of the next `fetch`, for a wrapper that builds its own `init`. */
let current: readonly unknown[] = [];

/** The marks of a request that has no response yet, for a wrapper that does so asynchronously, such as msw. */
const tracked = new AsyncLocalStorage<{ url: string; marks: readonly unknown[] }>();

/** With `url`, this includes the marks of a tracked request for it. */
export function marksOf(init: Marked, url?: string): readonly unknown[] {
  const request = tracked.getStore();
  return init[MARKS] ?? (current.length === 0 && request && request.url === url ? request.marks : current);
}

/** Keeps the marks in the asynchronous context. Use it sparingly: that slows every promise of the process. */
export async function track<T>(url: string, marks: readonly unknown[], send: () => Promise<T>): Promise<T> {
  const request = { url, marks };
  try {
    return await tracked.run(request, send);
  } finally {
    // Sockets and timers keep the context, and may later start other requests.
    request.marks = [];
  }
}

export function sendMarked<Input, Result>(
  send: (input: Input, init: RequestInit) => Result,
  input: Input,
  init: RequestInit,
  marks: readonly unknown[],
): Result {
  const before = current;
  const marked: Marked = { ...init, [MARKS]: marks };
  current = marks;
  try {
    return send(input, marked);
  } finally {
    current = before;
  }
}
