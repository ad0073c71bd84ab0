// Finds instances of templates on the server, because the overview has rows only for the active ones.

import { get, query } from "../api/client.ts";
import type { Page, Resource } from "../api/types.ts";
import { rangesToList } from "../words/budgets.ts";
import { searchedName } from "../words/names.ts";

export const FOUND_MAX = 50;
/** Each prefix costs a request. */
const PREFIXES_MAX = 32;

/** Returns the starts of the names that a search text can mean: `acme` and `tenant:` give `tenant:acme`. */
export function searchedStarts(prefixes: Set<string>, text: string): string[] {
  const name = searchedName(text);
  const starts = [...prefixes]
    .flatMap((start) => rangesToList([{ start, isPrefix: true }], name))
    .map(({ start }) => start)
    // A full name is found with any number of templates.
    .sort((a, b) => Number(b === name) - Number(a === name));
  return [...new Set(starts)];
}

/** Lists the instances whose name starts with `text`, with or without the prefix of its template. */
export async function findInstances(
  prefixes: Set<string>,
  text: string,
  signal: AbortSignal,
): Promise<Resource[]> {
  const found: Resource[] = [];
  for (const prefix of searchedStarts(prefixes, text).slice(0, PREFIXES_MAX)) {
    const limit = FOUND_MAX - found.length;
    if (limit <= 0) break;
    const page = await get<Page<Resource>>(`/v1/resources${query({ prefix, limit })}`, signal);
    found.push(...page.items.filter((item) => item.template));
  }
  return found;
}
