/**
 * Changes the order of the tests in a file, which Node.js 20 cannot do. It is loaded with `--import`.
 *
 * It collects the calls of `test` and `describe`, and passes them on in the order that
 * RATEQUEUE_TEST_ORDER selects. A subtest is part of its parent's body, and so keeps its position.
 */

import { createHash } from "node:crypto";
import { createRequire, syncBuiltinESMExports } from "node:module";

/** `reverse`, or the seed of a shuffle. */
const ORDER = process.env.RATEQUEUE_TEST_ORDER;

/** A shuffle sorts by a hash of the seed and the name, so a subset has the same order as in a full run. */
export function reordered<T>(items: T[], nameOf: (item: T) => string): T[] {
  if (ORDER === "reverse") return items.toReversed();
  const hash = (item: T) =>
    createHash("sha256")
      .update(`${ORDER} ${nameOf(item)}`)
      .digest()
      .readUInt32BE();
  return items.toSorted((a, b) => hash(a) - hash(b));
}

type Declare = (name: string, ...rest: unknown[]) => void;
type Declaration = { name: string; declare: () => void };

/** The declarations of the file, or of the suite whose body is running. */
const pending: Declaration[] = [];

function declarePending(): void {
  for (const { declare } of reordered(pending.splice(0), ({ name }) => name)) declare();
}

function deferred(declare: Declare): Declare {
  return (name, ...rest) => {
    if (pending.push({ name, declare: () => declare(name, ...rest) }) === 1) setImmediate(declarePending);
  };
}

const runner: Record<"test" | "describe", Declare> = createRequire(import.meta.url)("node:test");
const { test, describe } = runner;

runner.test = deferred(test);
runner.describe = deferred((name, ...rest) => {
  const body = rest.pop() as () => void;
  describe(name, ...rest, () => {
    body();
    declarePending();
  });
});
syncBuiltinESMExports();
