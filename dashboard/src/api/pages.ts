// Reads a paged list, up to a bound.

import { get, query } from "./client.ts";
import type { Page } from "./types.ts";

/** The server's largest page. */
const PAGE_SIZE = 1_000;

export interface Listing<T> {
  items: T[];
  /** The list has more items than were read. */
  truncated: boolean;
  /** The regions that were missing from any page. */
  unreachable: string[];
  /** The distinct warnings of all pages. */
  warnings: string[];
}

interface Options {
  pagesMax: number;
  signal: AbortSignal;
  /** Receives the number of items read so far. */
  onProgress?: (items: number) => void;
}

export async function readPages<T>(
  path: string,
  parameters: Record<string, string>,
  { pagesMax, signal, onProgress }: Options,
): Promise<Listing<T>> {
  const items: T[] = [];
  const unreachable = new Set<string>();
  const warnings = new Set<string>();
  let cursor: string | null = null;
  for (let pages = 0; pages < pagesMax; pages++) {
    const page: Page<T> & { warnings?: string[] } = await get(
      path + query({ ...parameters, limit: PAGE_SIZE, cursor }),
      signal,
    );
    items.push(...page.items);
    for (const region of page.unreachable ?? []) unreachable.add(region);
    for (const warning of page.warnings ?? []) warnings.add(warning);
    cursor = page.next_cursor;
    if (!cursor) break;
    onProgress?.(items.length);
  }
  return { items, truncated: Boolean(cursor), unreachable: [...unreachable], warnings: [...warnings] };
}
