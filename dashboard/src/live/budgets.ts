// Finds the budgets of a cluster, and reads their usage a page at a time.

import { ApiError, failureWords, get, query, resourcePath } from "../api/client.ts";
import { type Listing, readPages } from "../api/pages.ts";
import { readScope } from "../api/scope.ts";
import type { Page, Resource, ResourceStats, Template } from "../api/types.ts";
import { type BudgetRange, budgetRanges, type NameRange } from "../words/budgets.ts";
import { isSpend } from "../words/money.ts";
import { hasPrefix } from "../words/role.ts";
import type { UsageFilter } from "../words/usage-query.ts";

const DEFINITION_PAGES_MAX = 10;
/** Each row costs a request for its statistics. */
const ROWS_PER_PAGE = 12;

export interface Definitions extends Omit<Listing<Resource>, "warnings"> {
  /** The patterns that the API key may read, or null for everything. */
  scope: string[] | null;
}

/** Reads the resources and templates that define the names with a prefix. */
export async function readDefinitions(prefix: string, signal: AbortSignal): Promise<Definitions> {
  const options = { pagesMax: DEFINITION_PAGES_MAX, signal };
  const scope = await readScope(signal);
  // A key with a narrow scope may be able to read an instance, but not its template.
  const instances = String(scope !== null);
  const resources = await readPages<Resource>("/v1/resources", { prefix, instances }, options);
  const templates = await readPages<Template>("/v1/templates", {}, options);
  // Plans are omitted, because their members are listed with their effective definitions.
  const matching = templates.items
    .filter(hasPrefix)
    .filter(({ match }) => match.startsWith(prefix) || prefix.startsWith(match.slice(0, -1)));
  return {
    items: [...resources.items, ...matching],
    truncated: resources.truncated || templates.truncated,
    unreachable: [...new Set([...resources.unreachable, ...templates.unreachable])],
    scope,
  };
}

/** Returns the budgets that the definitions name. */
export function budgetsOf({ items, scope }: Definitions, { lane }: UsageFilter): BudgetRange[] {
  const named = items.flatMap((resource) => budgetRanges(resource, lane));
  if (named.length > 0 || scope === null) return named;
  // A tenant's key may read its budget but no resource that names it. A limit on spend still identifies it.
  return items
    .filter(
      (resource) =>
        !hasPrefix(resource) && Object.entries(resource.limits).some(([name, limit]) => isSpend(name, limit)),
    )
    .map(({ name }) => ({ start: name, isPrefix: false, shadow: false }));
}

/** A budget with its usage, or the reason that a name or a pattern has none to show. */
export type BudgetRow = { name: string } & (
  | { resource: Resource; stats: ResourceStats }
  | { reason: string }
);

/** A position in a list of ranges: the index of one, and the server's cursor within it. */
export interface Position {
  index: number;
  cursor: string | null;
}

export interface BudgetPage {
  rows: BudgetRow[];
  next: Position | null;
  unreachable: string[];
}

async function readBudget(name: string, signal: AbortSignal): Promise<BudgetRow> {
  try {
    // Unlike a list or the statistics, this read fails if the budget's group has no majority.
    const resource = await get<Resource>(resourcePath(name), signal);
    return { name, resource, stats: await get<ResourceStats>(resourcePath(name, "/stats"), signal) };
  } catch (failure) {
    const missing = failure instanceof ApiError && failure.status === 404;
    const reason = missing
      ? "Not found. If a template matches, the first charge creates it."
      : failureWords(failure);
    return { name, reason };
  }
}

/** Reads one page. Every step adds at least one row, which bounds the number of requests. */
export async function readBudgets(
  ranges: NameRange[],
  from: Position | undefined,
  signal: AbortSignal,
): Promise<BudgetPage> {
  const rows: (BudgetRow | Promise<BudgetRow>)[] = [];
  const unreachable: string[] = [];
  let { index, cursor } = from ?? { index: 0, cursor: null };
  for (let range = ranges[index]; range && rows.length < ROWS_PER_PAGE; range = ranges[index]) {
    if (range.isPrefix) {
      const parameters = { prefix: range.start, limit: ROWS_PER_PAGE - rows.length, cursor };
      const page = await get<Page<Resource>>(`/v1/resources${query(parameters)}`, signal);
      rows.push(...page.items.map((resource) => readBudget(resource.name, signal)));
      if (page.items.length === 0) rows.push({ name: `${range.start}*`, reason: "None found." });
      unreachable.push(...(page.unreachable ?? []));
      cursor = page.next_cursor;
    } else {
      rows.push(readBudget(range.start, signal));
      cursor = null;
    }
    if (!cursor) index += 1;
  }
  return {
    rows: await Promise.all(rows),
    next: index < ranges.length ? { index, cursor } : null,
    unreachable,
  };
}
