// Polls one page of the overview. The server filters, sorts and sums, so the page keeps no figures of its own.

import { query } from "../api/client.ts";
import type { Overview } from "../api/types.ts";
import { searchedName } from "../words/names.ts";
import { type Polled, usePath } from "./polled.ts";

const PAGE = 50;

export type Sort = "busiest" | "queue_depth" | "granted" | "utilization" | "name";
export type State = "waiting" | "full" | "busy" | "idle";

export interface Selection {
  text: string;
  /** Empty for all placements. */
  region: string;
  /** Empty for all states. */
  state: State | "";
  sort: Sort;
  /** The cursors that led to the current page. */
  cursors: string[];
}

export function useOverview({ text, region, state, sort, cursors }: Selection): Polled<Overview> {
  const search = searchedName(text.trim());
  const parameters = { region, search, state, sort, limit: PAGE, cursor: cursors.at(-1) };
  return usePath(`/v1/overview${query(parameters)}`);
}
