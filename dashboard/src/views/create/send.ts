// Creates a resource, and falls back if the cluster does not support adaptive resources and daily usage.

import { ApiError, call, idempotencyKey, resourcePath } from "../../api/client.ts";
import type { Resource } from "../../api/types.ts";
import { type Definition, presetFallback } from "../../words/presets.ts";

export interface Created {
  name: string;
  index: string | null;
  warning?: string;
}

const NEEDED = "RateQueue 0.3.0 at feature level 5";

async function put(name: string, body: Definition): Promise<Created> {
  const headers = { "If-None-Match": "*", "Idempotency-Key": idempotencyKey() };
  const response = await call<Resource>(resourcePath(name), { method: "PUT", body, headers });
  return { name: response.body.name, index: response.logIndex };
}

/** During an upgrade, the node may forward the request to a leader of version 0.2.0. */
function lacksFeature({ problem }: ApiError): boolean {
  return (
    problem.code === "feature-not-enabled" || /unknown field.*(adaptive|usage_days)/.test(problem.detail)
  );
}

export async function createResource(name: string, body: Definition): Promise<Created> {
  try {
    return await put(name, body);
  } catch (failure) {
    if (!(failure instanceof ApiError && lacksFeature(failure))) throw failure;
    const { usage_days, ...unrecorded } = body;
    if (usage_days && !body.feedback?.adaptive) {
      return {
        ...(await put(name, unrecorded)),
        warning: `The resource records no daily usage, which needs ${NEEDED}.`,
      };
    }
    const fallback = presetFallback(body);
    if (fallback === null) throw failure;
    if (fallback === "needs_upgrade") {
      const detail = `A preset without quotas needs ${NEEDED}. Enter the provider's quotas, or finish the upgrade.`;
      throw new ApiError({ ...failure.problem, detail });
    }
    const warning = `The resource is not adaptive and records no daily usage: both need ${NEEDED}. It has the preset's definition of 0.2.0.`;
    return { ...(await put(name, fallback)), warning };
  }
}
