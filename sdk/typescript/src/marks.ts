/**
 * Marks that tell the inner layers of a request which layers it has passed, and which leases they hold.
 * One request may pass `rq.fetch` and the installed global `fetch`, and takes one lease per resource.
 */

/** Registered, so that the ESM and the CommonJS copy of this package understand each other. */
const MARKS = Symbol.for("ratequeue.marks");

type Marked = RequestInit & { [MARKS]?: readonly unknown[] };

/** The marks during a call of the next `fetch`, for a wrapper that builds its own `init`. */
let current: readonly unknown[] = [];

export function marksOf(init: Marked): readonly unknown[] {
  return init[MARKS] ?? current;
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
