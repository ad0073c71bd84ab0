// Routes by the URL fragment, so that the server needs to serve only one page.

import { signal } from "@preact/signals";
import { query } from "./api/client.ts";
import { type ChartQuery, chartSearch, parseChartQuery } from "./words/chart-query.ts";
import { escapeBidi } from "./words/escape.ts";
import { parseUsageQuery, type UsageQuery } from "./words/usage-query.ts";

export type Route =
  | { view: "overview" }
  | { view: "resource"; name: string; charts: ChartQuery }
  | { view: "templates" }
  | { view: "template"; name: string }
  | { view: "usage"; query: UsageQuery }
  | { view: "cluster" }
  | { view: "new"; isTemplate: boolean }
  | { view: "unknown"; path: string };

export function parseRoute(hash: string): Route {
  const path = hash.replace(/^#/, "").replace(/\?.*$/, "") || "/";
  const search = hash.replace(/^[^?]*/, "");
  if (path === "/") return { view: "overview" };
  if (path === "/cluster") return { view: "cluster" };
  if (path === "/usage") return { view: "usage", query: parseUsageQuery(search) };
  if (path === "/new") return { view: "new", isTemplate: search === "?template" };
  if (path === "/templates") return { view: "templates" };
  if (/^\/[rt]\/./.test(path)) {
    try {
      const name = escapeBidi(decodeURIComponent(path.slice(3)));
      return path[1] === "r"
        ? { view: "resource", name, charts: parseChartQuery(search) }
        : { view: "template", name };
    } catch {
      return { view: "unknown", path };
    }
  }
  return { view: "unknown", path };
}

export function resourceHref(name: string): string {
  return `#/r/${encodeURIComponent(name)}`;
}

export function chartsHref(name: string, of: ChartQuery): string {
  return resourceHref(name) + chartSearch(of);
}

export function templateHref(name: string): string {
  return `#/t/${encodeURIComponent(name)}`;
}

export function usageHref(of: Partial<UsageQuery>): string {
  return `#/usage${query(of)}`;
}

export function showUsage(of: UsageQuery): void {
  location.hash = usageHref(of);
}

/** Identifies the page of a route. A change of only the query keeps the focus and the scroll position. */
export function pageOf(of: Route): string {
  return "name" in of ? `${of.view}/${of.name}` : of.view;
}

export const route = signal<Route>({ view: "overview" });

export function startRouter(): void {
  const read = () => {
    const before = pageOf(route.value);
    route.value = parseRoute(location.hash);
    if (pageOf(route.value) !== before) scrollTo(0, 0);
  };
  addEventListener("hashchange", read);
  read();
}
