/**
 * The timeout of a request that must first look up a host name.
 *
 * Node.js runs lookups on its thread pool, behind the application's own file, compression and crypto
 * work. That wait says nothing about the node, so it does not count.
 */

import { randomBytes } from "node:crypto";
import type { ClientRequest } from "node:http";
import { after, countdown, now } from "./time.js";

/** The thread pool is busy if an empty task takes longer than this. */
const BUSY_MS = 100;
/** The longest wait for the thread pool. */
const WAIT_MS_MAX = 30_000;

/** Returns a `countdown` that starts again if it ends while the request's lookup waits for a thread. */
export function watchLookup(request: ClientRequest): typeof countdown {
  let isResolved = false;
  request.once("socket", (socket) => {
    socket.once("lookup", () => {
      isResolved = true;
    });
  });

  return (ms, callback) => {
    const until = now() + WAIT_MS_MAX;
    let hasEnded = false;
    const end = () => {
      hasEnded = true;
      cancel();
    };
    const onExpiry = () => {
      const began = now();
      if (isResolved || !request.socket?.connecting || began >= until) return callback();
      cancel = after(until - began, callback);
      randomBytes(1, () => {
        if (hasEnded) return;
        cancel();
        if (isResolved || now() - began > BUSY_MS) cancel = countdown(ms, onExpiry);
        else callback();
      });
    };
    let cancel = countdown(ms, onExpiry);
    return end;
  };
}
