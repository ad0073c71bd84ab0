/** Interpretation of a node's responses. Unknown fields, states and error codes are tolerated. */

import * as errors from "./errors.js";
import type { Reply } from "./transport.js";
import type { LeaseView } from "./types.js";
import { isObject } from "./validate.js";

export const OVERLOADED = "too-many-requests";
/** Codes of transient failures that certainly had no effect. */
const NO_EFFECT = new Set(["no-quorum", "feature-not-enabled", "storage-full", OVERLOADED]);

const CLASSES = new Map<string, typeof errors.RateQueueError>([
  ["limit-exceeded", errors.Rejected],
  ["paused", errors.Rejected],
  ["queue-full", errors.QueueFull],
  ["wait-timeout", errors.WaitTimeout],
  ["load-exceeds-capacity", errors.LoadTooLarge],
  ["lease-ended", errors.LeaseLost],
  ["lease-expired", errors.LeaseLost],
  ["lease-not-held", errors.LeaseLost],
  ["lease-not-found", errors.LeaseLost],
  ["resource-not-found", errors.NotFound],
  ["resource-deleted", errors.NotFound],
  ["template-not-found", errors.NotFound],
  ["unauthenticated", errors.AuthError],
  ["forbidden", errors.AuthError],
  ["version-conflict", errors.Conflict],
  ["placement-conflict", errors.Conflict],
  ["idempotency-conflict", errors.Conflict],
  ["template-conflict", errors.Conflict],
  ["template-in-use", errors.Conflict],
  ["usage-would-be-lost", errors.Conflict],
]);

/** Returns true if the error proves that the acquire has no lease and no queue position. */
export function endsAcquire(error: errors.RateQueueError): boolean {
  if (error.code === undefined || error.code === OVERLOADED) return false;
  const final = [errors.Blocked, errors.LoadTooLarge, errors.LeaseLost, errors.NotFound];
  return error.budget !== undefined || final.some((type) => error instanceof type);
}

/** Returns the class for a code that this client does not know. */
function classOfStatus(status: number): typeof errors.RateQueueError {
  if (status >= 500) return errors.Unavailable;
  if (status === 429) return errors.Rejected;
  return status === 401 || status === 403 ? errors.AuthError : errors.ConfigurationError;
}

/** Builds the error for a failure response. `Unavailable` means that another node may be tried. */
export function errorOf(reply: Reply): errors.RateQueueError {
  const { body, status } = reply;
  if (!isObject(body) || typeof body.code !== "string") {
    if (status < 500 && status !== 408) return foreign(reply);
    // That package sends every request of `node:http` to a forward proxy, whatever its agent.
    const advice =
      "GLOBAL_AGENT" in globalThis ? ". With global-agent, add the node to GLOBAL_AGENT_NO_PROXY" : "";
    return new errors.Unavailable(`A gateway at ${reply.url} responded with ${status}${advice}`, { status });
  }
  const code = body.code;
  const fallback = code === OVERLOADED ? errors.Unavailable : classOfStatus(status);
  const resource = text(body.resource);
  const given = text(body.detail) ?? text(body.title) ?? "Request failed";
  const detail = given.replace("discard_usage=true", "discardUsage: true");
  return new (CLASSES.get(code) ?? fallback)(`${resource ? `${resource}: ` : ""}${detail} (${code})`, {
    code,
    status,
    requestId: text(body.request_id),
    budget: text(body.budget),
    field: text(body.field),
    limit: text(body.limit),
    cost: count(body.cost),
    capacity: count(body.capacity),
    placements: texts(body.placements),
    affected: text(body.affected),
    retryAfterMs: retryAfterOf(reply),
    violated: Array.isArray(body.violated) ? body.violated.map(String) : [],
    state: code === "lease-expired" ? "expired" : text(body.state),
    leaseId: text(body.lease),
    noEffect: NO_EFFECT.has(code),
    rateLimit: reply.rateLimit,
  });
}

export function retryAfterOf({ body }: Reply): number | undefined {
  return isObject(body) && typeof body.retry_after_ms === "number" ? body.retry_after_ms : undefined;
}

/** Reads a waiting or held lease. Throws `LeaseLost` for any other state. */
export function leaseOf(reply: Reply): LeaseView {
  const { id, resource, state, expires_in_ms } = objectOf(reply);
  if (typeof id !== "string" || typeof state !== "string") throw foreign(reply);
  if (state !== "waiting" && state !== "held") {
    const details = { code: "lease-ended", status: reply.status, state };
    throw new errors.LeaseLost(`${resource}: the lease has ended (${state}). Acquire again.`, details);
  }
  if (state === "held" && typeof expires_in_ms !== "number") throw foreign(reply);
  return reply.body as LeaseView;
}

export function objectOf(reply: Reply): Record<string, unknown> {
  if (isObject(reply.body)) return reply.body;
  throw foreign(reply);
}

export function foreign({ url, status }: Reply): errors.RateQueueError {
  const message = `${url} is not a RateQueue node (status ${status}). Check url or RATEQUEUE_URL.`;
  return new errors.RateQueueError(message, { status });
}

function count(value: unknown): number | undefined {
  return typeof value === "number" && Number.isInteger(value) && value >= 0 ? value : undefined;
}

function texts(value: unknown): Record<string, string> | undefined {
  if (!isObject(value)) return undefined;
  const entries = Object.entries(value);
  return Object.fromEntries(
    entries.filter((entry): entry is [string, string] => typeof entry[1] === "string"),
  );
}

function text(value: unknown): string | undefined {
  return typeof value === "string" ? value : undefined;
}
