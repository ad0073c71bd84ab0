/** Conditions and paging, which the management of resources and of templates share. */

import type { Cluster } from "./cluster.js";
import { foreign, objectOf } from "./replies.js";
import type { Call } from "./transport.js";
import { checkInteger, checkOptions } from "./validate.js";

const PAGE_SIZE = 1000;

/** Returns the headers for the options of a `put`. */
export function condition(options: { ifVersion?: number; createOnly?: boolean }): Record<string, string> {
  checkOptions(options, ["ifVersion", "createOnly"]);
  return options.createOnly ? { "if-none-match": "*" } : ifMatch(options.ifVersion);
}

export function ifMatch(version: number | undefined): Record<string, string> {
  return version === undefined ? {} : { "if-match": `"${checkInteger("ifVersion", version)}"` };
}

/** Appends the page size and the filters that are set. */
export function listPath(path: string, filters: Record<string, string | undefined> = {}): string {
  const query = Object.entries(filters).map(([name, value]) =>
    value === undefined ? "" : `&${name}=${encodeURIComponent(value)}`,
  );
  return `${path}?limit=${PAGE_SIZE}${query.join("")}`;
}

export async function* pages<T>(cluster: Cluster, call: Call): AsyncGenerator<T> {
  for (let path = call.path; ; ) {
    const reply = await cluster.call({ ...call, path });
    const { items, next_cursor } = objectOf(reply);
    if (!Array.isArray(items)) throw foreign(reply);
    yield* items;
    if (typeof next_cursor !== "string") return;
    path = `${call.path}&cursor=${encodeURIComponent(next_cursor)}`;
  }
}
