/** Writes, conditions and paging, which the management of resources and of templates share. */

import type { Cluster } from "./cluster.js";
import { foreign, objectOf } from "./replies.js";
import type { Call, Reply } from "./transport.js";
import type { Changes, Definition, PatchOptions, PutOptions } from "./types.js";
import { checkInteger, checkOptions, invalid } from "./validate.js";

const PAGE_SIZE = 1000;

/** The query parameters of the options that are flags. */
const FLAGS = { dryRun: "dry_run", discardUsage: "discard_usage", replace: "replace", force: "force" };
export const CHANGE_OPTIONS = ["dryRun", "discardUsage"];

/** Puts a definition. */
export async function put<T extends Definition>(
  cluster: Cluster,
  name: string,
  definition: T,
  options: PutOptions,
  callFor: (method: string, name: string, suffix: string, body: T) => Call,
): Promise<Reply> {
  checkOptions(options, ["ifVersion", "createOnly", "replace", ...CHANGE_OPTIONS]);
  const condition = options.createOnly ? { "if-none-match": "*" } : ifMatch(options.ifVersion);
  return cluster.call(withHeaders(callFor("PUT", name, flagQuery(options), definition), condition));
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
  return cluster.call(withHeaders(callFor("PATCH", name, query, patch), condition));
}

/** Returns the query of the flags that are set. */
export function flagQuery(options: { [Flag in keyof typeof FLAGS]?: boolean | undefined }): string {
  const query = Object.entries(FLAGS).flatMap(([option, parameter]) => {
    const value = options[option as keyof typeof FLAGS] ?? false;
    // The text "false" would otherwise discard usage.
    if (typeof value !== "boolean") throw invalid(option, value, "true or false");
    return value ? [`${parameter}=true`] : [];
  });
  return query.length > 0 ? `?${query.join("&")}` : "";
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

/** Iterates over the pages of a list, whose entries are in the member `list`. */
export async function* pages<P>(cluster: Cluster, call: Call, list = "items"): AsyncGenerator<P> {
  for (let path = call.path; ; ) {
    const reply = await cluster.call({ ...call, path });
    const page = objectOf(reply);
    if (!Array.isArray(page[list])) throw foreign(reply);
    yield page as P;
    if (typeof page.next_cursor !== "string") return;
    path = `${call.path}&cursor=${encodeURIComponent(page.next_cursor)}`;
  }
}

/** Iterates over the items of a list. */
export async function* items<T>(cluster: Cluster, call: Call): AsyncGenerator<T> {
  for await (const page of pages<Page<T>>(cluster, call)) yield* page.items;
}
