// Reads the fullest and the paused instances of a template, as far down as a page shows them.

import { get, query, templatePath } from "../api/client.ts";
import type { InstanceStats, TemplateStats } from "../api/types.ts";

/** The server's largest page. */
const PAGE_SIZE = 1_000;
/** Enough for the 100,000 instances of a group, after the 10,000 that the server ranks. */
const PAGES_MAX = 110;

/** The server repeats entries if it has to start a listing again. */
function joined(first: InstanceStats[], second: InstanceStats[]): InstanceStats[] {
  return [...new Map([...first, ...second].map((item) => [item.name, item])).values()];
}

/** Reads both lists until one has `wanted` entries. A `next_cursor` means that there are more. */
export async function readAttention(
  name: string,
  wanted: number,
  signal: AbortSignal,
): Promise<TemplateStats> {
  const limit = Math.min(wanted, PAGE_SIZE);
  const read = (cursor?: string) =>
    get<TemplateStats>(`${templatePath(name)}/stats${query({ limit, cursor })}`, signal);
  let stats = await read();
  for (let pages = 1; pages < PAGES_MAX; pages++) {
    if (!stats.next_cursor || Math.max(stats.fullest.length, stats.paused.length) >= wanted) break;
    const page = await read(stats.next_cursor);
    stats = {
      ...page,
      fullest: joined(stats.fullest, page.fullest),
      paused: joined(stats.paused, page.paused),
    };
  }
  return stats;
}
