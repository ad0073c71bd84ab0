/**
 * Finds the requests that have bypassed the installed `fetch`, in undici, the library behind the `fetch` of Node.js.
 *
 * - `hook.ts` stands before the global dispatcher, and `relay.ts` hands its requests to their layer.
 * - `guard.ts` fails a request that has its own dispatcher, because no hook can hold that one back.
 *
 * Both leave a request alone if a layer has sent it.
 */

import process from "node:process";
import type { Fetch } from "../fetch.js";
import { activeMarks, type Marks, retrack } from "../marks.js";
import { IS_WORKERD } from "../workerd.js";
import { isFree, startGuard, whileOpen } from "./guard.js";
import { isHooked, startHook, withoutHook } from "./hook.js";
import { relay } from "./relay.js";
import { type Find, targetOf } from "./types.js";

export const HAS_UNDICI = !IS_WORKERD && !process.versions.deno && !process.versions.bun;

/** Returns true for the `fetch` of Node.js, which reaches its dispatcher synchronously. A miss only costs time. */
export function isNativeFetch(send: Fetch): boolean {
  return /^function fetch\(input, init = undefined\).*undici/is.test(Function.prototype.toString.call(send));
}

/** Starts to limit or fail the requests for which `find` has a result. Returns a function that ends this. */
export function watchUndici(find: Find): () => void {
  const stopHook = startHook((dispatcher, options, handler) => {
    const url = activeMarks() ? undefined : targetOf(options);
    const limited = url === undefined ? undefined : find(url);
    if (!limited) return dispatcher.dispatch(options, handler);
    void relay(limited, dispatcher, options, handler);
    return true;
  });
  const stopGuard = startGuard(find);
  return () => {
    stopGuard();
    stopHook();
  };
}

/** Calls `send`, which passes on a request that a layer has admitted. Its marks must reach the next function. */
export function admit(url: URL, marks: Marks, send: (marks: Marks) => Promise<Response>): Promise<Response> {
  if (!isHooked()) return send(marks);
  const permit = marks.permit ?? { origin: url.origin };
  return whileOpen(permit, () => withoutHook(() => send({ ...marks, permit })));
}

/**
 * Returns `init`, which now restores its marks when `fetch` reads it. A wrapper with a queue makes that call in the
 * context of another request, where the hook would take a second lease, for another tenant.
 */
export function restoringMarks(init: RequestInit, url: string, marks: Marks): RequestInit {
  const { permit } = marks;
  if (!permit || "window" in init) return init;
  // The queue's context may also start requests that no layer has seen.
  const request = {
    url,
    get marks() {
      return isFree(permit) ? marks : undefined;
    },
  };
  // `fetch` reads every standard field, and wrappers have no use for this one.
  return Object.defineProperty(init, "window", {
    get: () => void (activeMarks()?.permit === permit || retrack(request)),
  });
}
