/**
 * Requests whose upstream is `ratequeue proxy`, which limits them too.
 *
 * The proxy must know their tenant, their leases and who pays. No provider may see that, so an origin
 * gets these headers only after it has responded as a proxy. Until then, a marker makes a proxy ask for them.
 */

import { controlHeaders } from "./controls.js";
import { type OuterLease, paidBy } from "./marks.js";
import { discardBody } from "./pass-through.js";
import { processWide } from "./process-wide.js";
import { Recent } from "./recent.js";
import { parseJson } from "./transport.js";
import type { RequestOptions } from "./types.js";

const LEASES = "ratequeue-leases";
const PAID = "ratequeue-paid";
const PROXY = "ratequeue-proxy";
/** The marker, which tells a provider nothing. */
export const WITHHELD = "tenant-withheld";

const origins = processWide("proxies", () => new Recent<true>());

export interface Hop {
  origin: string;
  options: RequestOptions;
  leases: readonly OuterLease[];
  /** True if the URL only stands for an installed one, such as that in `OPENAI_BASE_URL`, which may be the proxy's. */
  isDerived: boolean;
  /** False if the body can be read only once. */
  isRepeatable: boolean;
  /** Sends the request, with some more headers. */
  send(headers?: Record<string, string>): Promise<Response>;
}

export function isProxy(origin: string): boolean {
  return origins.has(origin);
}

/** Sends a request. If it turns out to have met a proxy that asks for its tenant, it is sent once more. */
export async function sendPastProxy(hop: Hop): Promise<Response> {
  const { origin, options, leases, isDerived, isRepeatable, send } = hop;
  const sendToProxy = () => send({ ...controlHeaders(options), ...leaseHeaders(leases) });
  if (isProxy(origin)) return sendToProxy();
  const { lane, priority, metadata } = options;
  const mayResend =
    isRepeatable &&
    (isDerived || (lane ?? priority ?? paidBy(leases)) != null || Object.keys(metadata ?? {}).length > 0);
  // The proxy itself serves only plain HTTP, and providers do not.
  const response = await send(mayResend && origin.startsWith("http:") ? { [WITHHELD]: "1" } : undefined);
  // After a redirect, the response may be from another origin.
  if (!response.headers.has(PROXY) || response.redirected) return response;
  origins.set(origin, true);
  const lacksTenant = response.status === 400 && response.headers.has("ratequeue-missing");
  if (!lacksTenant || !mayResend) return response;
  discardBody(response);
  return sendToProxy();
}

function leaseHeaders(leases: readonly OuterLease[]): Record<string, string> {
  if (leases.length === 0) return {};
  const ids = Object.fromEntries(leases.map(({ resource, id }) => [resource, id]));
  const paid = paidBy(leases);
  return { [LEASES]: JSON.stringify(ids), ...(paid && { [PAID]: JSON.stringify(paid) }) };
}

/** Returns the budgets that a proxy has charged, if it has billed the request. */
export function paidAtProxy(headers: Headers): string[] | undefined {
  const header = headers.has(PROXY) ? headers.get(PAID) : null;
  const names = header === null ? undefined : parseJson(header);
  return Array.isArray(names) && names.every((name) => typeof name === "string") ? names : undefined;
}
