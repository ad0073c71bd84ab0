/** `{lane}` and `{model}` in the resource name of a limited `fetch`. Either may have a fallback: `{lane=default}`. */

import { ConfigurationError } from "./errors.js";
import { decodeName } from "./names.js";
import type { Id } from "./types.js";
import { checkLane, checkResource, invalid } from "./validate.js";

type Placeholder = "lane" | "model";

const PLACEHOLDER = /\{(lane|model)(?:=([^{}]*))?\}/g;

export function uses(template: string, name: Placeholder): boolean {
  return needs(template, name) || template.includes(`{${name}=`);
}

/** Returns true if the template has the placeholder without a fallback. */
export function needs(template: string, name: Placeholder): boolean {
  return template.includes(`{${name}}`);
}

/** Returns one of the template's names. Throws `ConfigurationError` for an invalid fallback. */
export function exampleOf(template: string): string {
  return template.replace(PLACEHOLDER, (_, name: string, fallback = name) => {
    if (fallback && !fallback.includes("=") && decodeName(fallback) !== undefined) return name;
    throw invalid(`fallback in ${template}:`, fallback, "a name without =. Encode an id with namePart");
  });
}

export function checkTemplate(template: string): string {
  checkResource(typeof template === "string" ? exampleOf(template) : template);
  return template;
}

/**
 * Fills the placeholders in one pass, so that a value cannot add another. Without a value or a fallback, the
 * model is `unknownModel`, and the lane throws `ConfigurationError`.
 */
export function fill(
  template: string,
  { lane, model }: { lane: Id | undefined; model: string | undefined },
  unknownModel: string,
): string {
  return template.replace(PLACEHOLDER, (_, name: Placeholder, fallback: string | undefined) => {
    if (name === "model") return model ?? fallback ?? unknownModel;
    if (lane != null) return checkLane(lane);
    if (fallback !== undefined) return fallback;
    throw new ConfigurationError(
      `The resource name ${template} needs a lane, and the request has none. Send the request inside ` +
        "rq.options({ lane }, ...), or give the name a fallback, as in {lane=default}.",
      { field: "lane" },
    );
  });
}
