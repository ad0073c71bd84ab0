/**
 * The URL `off`: responds in place of a node, and grants everything.
 *
 * Only the exchange with the node is replaced, so a program's tests run the client that production runs.
 */

import { ConfigurationError } from "./errors.js";
import { processWide } from "./process-wide.js";
import { now } from "./time.js";
import type { Call, Reply } from "./transport.js";
import { DURATION_MS_MAX } from "./validate.js";

export const OFF = "off";

const LEASE_PATH = /^\/v1\/leases\/([^/]+)\/(extend|release)$/;

const state = processWide("off", () => ({ isLogged: false, grants: 0 }));

/** The fields of an acquire and of a release that a response repeats. */
interface Fields {
  any_of?: string[];
  lane?: string;
  spend?: number;
  estimated_spend?: number;
}

/** Logs the setting, once in a process. */
export function announceOff(logger: { warn(message: string): void }): void {
  if (!state.isLogged)
    logger.warn("ratequeue: the URL is off (url or RATEQUEUE_URL), so nothing is limited.");
  state.isLogged = true;
}

/** Rejects with `ConfigurationError` unless the call acquires, extends or releases. */
export async function respondWhileOff(call: Call): Promise<Reply> {
  return { url: OFF, status: 200, leader: undefined, body: bodyFor(call), sentAt: now() };
}

function bodyFor({ path, body, pool, batch }: Call): object {
  const { any_of, lane = "default", spend, estimated_spend }: Fields = body ?? {};
  // A lease never expires, whatever a test does with its timers.
  const held = { state: "held", expires_in_ms: DURATION_MS_MAX };
  if (pool === "acquire") {
    const [token, resource] = [++state.grants, any_of?.[0] ?? batch?.fields.resource];
    return { ...held, id: `${OFF}.${token}`, resource, lane, fencing_token: token, waited_ms: 0 };
  }
  const [, id, action] = LEASE_PATH.exec(path) ?? [];
  if (id) return action === "extend" ? { ...held, id } : { id, state: "released", spend, estimated_spend };
  throw new ConfigurationError(
    "The URL is off (url or RATEQUEUE_URL), so there is no cluster to read or manage. Start one with ratequeue dev.",
  );
}
