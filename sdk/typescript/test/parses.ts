/** Counts the responses that `node:http` parses, in a way that does not make the client use it. */

import { createHook } from "node:async_hooks";

let count = 0;
createHook({
  init(_, type) {
    if (type === "HTTPCLIENTREQUEST") count++;
  },
}).enable();

/** Returns the number of requests of `node:http` during `work`. */
export async function parsesDuring(work: () => Promise<unknown>): Promise<number> {
  const before = count;
  await work();
  return count - before;
}
