// Creates a resource or a template, and falls back if the cluster does not support adaptive resources and daily usage.

import { ApiError, resourcePath, templatePath } from "../../api/client.ts";
import type { Resource } from "../../api/types.ts";
import { write } from "../../live/outcome.ts";
import { resourceHref, templateHref } from "../../router.ts";
import { withCurrency } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import { type Definition, presetFallback } from "../../words/presets.ts";

const NEEDED = "RateQueue 0.3.0 at feature level 5";

function put(name: string, body: Definition, warning?: string): Promise<void> {
  return write<Resource>((body.match ? templatePath : resourcePath)(name), {
    method: "PUT",
    body: withCurrency(body),
    version: 0,
    message: ({ placement }) => `${textOf(name)} was created, with the placement ${placement}.`,
    warning,
    href: (body.match ? templateHref : resourceHref)(name),
  });
}

/** During an upgrade, the node may forward the request to a leader of version 0.2.0. */
function lacksFeature({ problem }: ApiError): boolean {
  return (
    problem.code === "feature-not-enabled" || /unknown field.*(adaptive|usage_days)/.test(problem.detail)
  );
}

/** Creates the resource or the template, and opens its page. */
export async function createResource(name: string, body: Definition): Promise<void> {
  try {
    return await put(name, body);
  } catch (failure) {
    if (!(failure instanceof ApiError && lacksFeature(failure))) throw failure;
    const { usage_days, ...unrecorded } = body;
    if (usage_days && !body.feedback?.adaptive) {
      return put(name, unrecorded, `The resource records no daily usage, which needs ${NEEDED}.`);
    }
    const fallback = presetFallback(body);
    if (fallback === null) throw failure;
    if (fallback === "needs_upgrade") {
      const detail = `A preset without quotas needs ${NEEDED}. Enter the provider's quotas, or finish the upgrade.`;
      throw new ApiError({ ...failure.problem, detail });
    }
    const warning = `The resource is not adaptive and records no daily usage: both need ${NEEDED}. It has the preset's definition of 0.2.0.`;
    return put(name, fallback, warning);
  }
}
