// Routes by the URL fragment, so that the server needs to serve only one page.

import { signal } from "@preact/signals";
import { escapeBidi } from "./words/escape.ts";

export type Route =
  | { view: "overview" }
  | { view: "resource"; name: string }
  | { view: "templates" }
  | { view: "template"; name: string }
  | { view: "cluster" }
  | { view: "new" }
  | { view: "unknown"; path: string };

export function parseRoute(hash: string): Route {
  const path = hash.replace(/^#/, "").replace(/\?.*$/, "") || "/";
  if (path === "/") return { view: "overview" };
  if (path === "/cluster") return { view: "cluster" };
  if (path === "/new") return { view: "new" };
  if (path === "/templates") return { view: "templates" };
  if (/^\/[rt]\/./.test(path)) {
    try {
      return {
        view: path[1] === "r" ? "resource" : "template",
        name: escapeBidi(decodeURIComponent(path.slice(3))),
      };
    } catch {
      return { view: "unknown", path };
    }
  }
  return { view: "unknown", path };
}

export function resourceHref(name: string): string {
  return `#/r/${encodeURIComponent(name)}`;
}

export function templateHref(name: string): string {
  return `#/t/${encodeURIComponent(name)}`;
}

export const route = signal<Route>({ view: "overview" });

export function startRouter(): void {
  const read = () => {
    route.value = parseRoute(location.hash);
    scrollTo(0, 0);
  };
  addEventListener("hashchange", read);
  read();
}
