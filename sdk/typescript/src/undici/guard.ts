/**
 * Fails a request for an installed URL that has passed neither the installed `fetch` nor the global dispatcher.
 *
 * undici announces every request of every dispatcher on a diagnostics channel, too late to make it wait. A request
 * that a layer has sent usually appears there within the layer's call. It appears later, and without any context,
 * if it has waited for a connection, or if it is a redirect or a dispatcher's retry. So each request of a layer has
 * a permit until its response, and a permit covers one undici request at a time.
 */

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { ConfigurationError } from "../errors.js";
import { activeMarks } from "../marks.js";
import { processWide } from "../process-wide.js";
import { restoreHook } from "./hook.js";
import { beforeWrite, type UndiciRequest } from "./request.js";
import { type Find, targetOf } from "./types.js";

export interface Permit {
  origin: string;
  /** The latest request under this permit. */
  request?: UndiciRequest;
}

const { permits, unsuccessful } = processWide("guard", () => ({
  permits: new Set<Permit>(),
  /** The requests whose status may cause a redirect or a retry. */
  unsuccessful: new WeakSet<UndiciRequest>(),
}));

/** Keeps a permit open until `send` has its response. */
export async function whileOpen(permit: Permit, send: () => Promise<Response>): Promise<Response> {
  permits.add(permit);
  try {
    return await send();
  } finally {
    permits.delete(permit);
  }
}

/** Returns a function that stops the guard. */
export function startGuard(find: Find): () => void {
  const onCreate = (message: unknown) => check((message as { request: UndiciRequest }).request, find);
  const onHeaders = (message: unknown) => {
    const { request, response } = message as { request: UndiciRequest; response: { statusCode: number } };
    if (response.statusCode >= 300) unsuccessful.add(request);
  };
  subscribe("undici:request:create", onCreate);
  subscribe("undici:request:headers", onHeaders);
  return () => {
    unsubscribe("undici:request:create", onCreate);
    unsubscribe("undici:request:headers", onHeaders);
  };
}

/** Returns true if a permit is open, and none of its requests is running or has succeeded. */
export function isFree(permit: Permit): boolean {
  const last = permit.request;
  return permits.has(permit) && (!last || last.aborted || unsuccessful.has(last));
}

function check(request: UndiciRequest, find: Find): void {
  const url = targetOf(request);
  if (!url) return;
  const own = activeMarks()?.permit;
  if (own) {
    own.request = request;
    return;
  }
  const onEscape = find(url)?.onEscape;
  if (!onEscape) return;
  const { origin } = new URL(url);
  // A request that was aborted during its wait has no permit any more, and must not take that of another.
  beforeWrite(request, () => {
    if (claimPermit(request, origin)) return;
    restoreHook();
    const error = new ConfigurationError(
      `install cannot limit a request to ${origin}, because it has its own undici dispatcher and does not use the ` +
        "installed fetch. Create its client after install, pass it rq.fetch, or exempt the URL with null.",
    );
    onEscape(error.message);
    throw error;
  });
}

function claimPermit(request: UndiciRequest, origin: string): boolean {
  for (const permit of permits) {
    if (!isFree(permit) || (!permit.request && permit.origin !== origin)) continue;
    permit.request = request;
    return true;
  }
  return false;
}
