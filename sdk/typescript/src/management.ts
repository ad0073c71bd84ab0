/** Writes, conditions and paging, which the management of resources and of templates share. */

import type { Cluster } from "./cluster.js";
import { ConfigurationError, Unavailable } from "./errors.js";
import { fallbackOf } from "./presets.js";
import { foreign, isUnknownField, NOT_ENABLED, objectOf } from "./replies.js";
import type { Call, Reply } from "./transport.js";
import type { Changes, Definition, PatchOptions, PutOptions } from "./types.js";
import { checkInteger, checkOptions, invalid, isObject } from "./validate.js";

const PAGE_SIZE = 1000;
/** Time that a preset waits for feature level 5, which a cluster that has just started may lack. */
const LEVEL_WAIT_MS = 3000;
const ADAPTIVE_NEEDS = "RateQueue 0.3.0 at feature level 5";

/** The query parameters of the options that are flags. */
const FLAGS = { dryRun: "dry_run", discardUsage: "discard_usage", replace: "replace", force: "force" };
export const CHANGE_OPTIONS = ["dryRun", "discardUsage"];

/** Puts a definition. A cluster without adaptive resources gets the 0.2.0 form of a preset. */
export async function put<T extends Definition>(
  cluster: Cluster,
  name: string,
  definition: T,
  options: PutOptions,
  callFor: (method: string, name: string, suffix: string, body: T) => Call,
  involvesPlan: boolean,
): Promise<Reply> {
  checkOptions(options, ["ifVersion", "createOnly", "replace", ...CHANGE_OPTIONS]);
  const condition = options.createOnly ? { "if-none-match": "*" } : ifMatch(options.ifVersion);
  const call = (body: T) => withHeaders(callFor("PUT", name, flagQuery(options), body), condition);
  // Plans need a later feature level, so their rejection is no reason to fall back.
  if (involvesPlan) return cluster.call(call(definition));
  return write(definition, (body) => putOrFallBack(cluster, name, body, call));
}

/** Applies a JSON merge patch. */
export async function applyPatch(
  cluster: Cluster,
  name: string,
  patch: Changes,
  options: PatchOptions,
  callFor: (method: string, name: string, suffix: string, body: Changes) => Call,
): Promise<Reply> {
  checkOptions(options, ["ifVersion", ...CHANGE_OPTIONS]);
  const [query, condition] = [flagQuery(options), ifMatch(options.ifVersion)];
  return write(patch, (body) => cluster.call(withHeaders(callFor("PATCH", name, query, body), condition)));
}

/** Returns the query of the flags that are set. An older server rejects a flag that it does not know. */
export function flagQuery(options: { [Flag in keyof typeof FLAGS]?: boolean | undefined }): string {
  const query = Object.entries(FLAGS).flatMap(([option, parameter]) => {
    const value = options[option as keyof typeof FLAGS] ?? false;
    // The text "false" would otherwise discard usage.
    if (typeof value !== "boolean") throw invalid(option, value, "true or false");
    return value ? [`${parameter}=true`] : [];
  });
  return query.length > 0 ? `?${query.join("&")}` : "";
}

/** Sends a body, and again without `preset_burst` to a server before 0.4.0. */
async function write<T extends { limits?: unknown }>(
  body: T,
  send: (body: T) => Promise<Reply>,
): Promise<Reply> {
  try {
    return await send(body);
  } catch (error) {
    if (!isUnknownField(error, "preset_burst") || !isObject(body.limits)) throw error;
    const limits = Object.entries(body.limits).map(([name, limit]) => [
      name,
      isObject(limit) ? { ...limit, preset_burst: undefined } : limit,
    ]);
    return send({ ...body, limits: Object.fromEntries(limits) });
  }
}

async function putOrFallBack<T extends Definition>(
  cluster: Cluster,
  name: string,
  definition: T,
  call: (body: T) => Call,
): Promise<Reply> {
  const fallback = fallbackOf(definition);
  if (!fallback) return cluster.call(call(definition));
  try {
    return await cluster.call(call(definition), { featureBudgetMs: LEVEL_WAIT_MS });
  } catch (error) {
    const isBelowLevel = error instanceof Unavailable && error.code === NOT_ENABLED;
    if (!isBelowLevel && !["adaptive", "usage_days"].some((field) => isUnknownField(error, field)))
      throw error;
  }
  if (fallback === "needs_upgrade") {
    throw new ConfigurationError(
      `${name}: a preset without quotas needs ${ADAPTIVE_NEEDS}. Upgrade the cluster, or pass the quotas.`,
    );
  }
  const reply = await cluster.call(call(fallback));
  cluster.warnOnce(
    `${name} has the 0.2.0 form of its preset, because adaptive resources and daily usage need ${ADAPTIVE_NEEDS}.`,
  );
  return reply;
}

function withHeaders(call: Call, headers: Record<string, string>): Call {
  return { ...call, headers: { ...call.headers, ...headers } };
}

function ifMatch(version: number | undefined): Record<string, string> {
  return version === undefined ? {} : { "if-match": `"${checkInteger("ifVersion", version)}"` };
}

/** Appends the page size and the filters that are set. */
export function listPath(path: string, filters: Record<string, string | undefined> = {}): string {
  const query = Object.entries(filters).map(([name, value]) =>
    value === undefined ? "" : `&${name}=${encodeURIComponent(value)}`,
  );
  return `${path}?limit=${PAGE_SIZE}${query.join("")}`;
}

/** One page of a list. */
export type Page<T> = Record<string, unknown> & { items: T[] };

/** Iterates over the pages of a list. */
export async function* pages<T>(cluster: Cluster, call: Call): AsyncGenerator<Page<T>> {
  for (let path = call.path; ; ) {
    const reply = await cluster.call({ ...call, path });
    const page = objectOf(reply);
    if (!Array.isArray(page.items)) throw foreign(reply);
    yield page as Page<T>;
    if (typeof page.next_cursor !== "string") return;
    path = `${call.path}&cursor=${encodeURIComponent(page.next_cursor)}`;
  }
}

/** Iterates over the items of a list. */
export async function* items<T>(cluster: Cluster, call: Call): AsyncGenerator<T> {
  for await (const page of pages<T>(cluster, call)) yield* page.items;
}
