/**
 * The URL prefixes of `rq.install`, by "Install" in `providers.md`.
 *
 * A URL without an entry may be another address of a provider: `https://eu.api.openai.com/v1/responses`, or
 * that endpoint below `OPENAI_BASE_URL`. It then gets the entry of the same endpoint on the global host.
 */

import process from "node:process";
import { PROVIDERS } from "./data.generated.js";
import { ConfigurationError } from "./errors.js";
import { detectByUrl } from "./providers/profile.js";

export interface Match<Entry> {
  entry: Entry;
  /** The URL on the provider's global host, if the entry is that URL's. */
  derived?: URL;
}

interface Site {
  host: string;
  regional: RegExp[];
  variables: string[];
  base: string;
  roots: string[];
}

const SITES: Site[] = PROVIDERS.sites.map((site) => ({
  ...site,
  regional: site.regional.map(
    (host) => new RegExp(`^${host.replaceAll(".", "\\.").replaceAll("*", "[^.]+")}$`),
  ),
}));

/** Entries by the result of `checkPrefix`. */
export class UrlTable<Entry> {
  readonly #entries = new Map<string, Entry>();
  /** The sites whose global host has an entry. No other site costs a request any time. */
  #sites: Site[] = [];

  get isEmpty(): boolean {
    return this.#entries.size === 0;
  }

  add(entries: ReadonlyMap<string, Entry>): void {
    for (const [prefix, entry] of entries) this.#entries.set(prefix, entry);
    this.#findSites();
  }

  /** Removes these entries, except those that others have replaced. */
  remove(entries: ReadonlyMap<string, Entry>): void {
    for (const [prefix, entry] of entries)
      if (this.#entries.get(prefix) === entry) this.#entries.delete(prefix);
    this.#findSites();
  }

  find(url: URL): Match<Entry> | undefined {
    const path = normalized(url);
    const own = this.#longest(path);
    if (own !== undefined) return { entry: own };
    for (const derived of [...this.#byRegion(url), ...this.#byVariable(url, path)]) {
      const entry = this.#longest(normalized(derived));
      if (entry !== undefined) return { entry, derived };
    }
    return undefined;
  }

  #findSites(): void {
    const prefixes = [...this.#entries.keys()];
    this.#sites = SITES.filter(({ host }) => prefixes.some((each) => each.startsWith(`https://${host}:/`)));
  }

  #longest(path: string): Entry | undefined {
    let longest = "";
    for (const prefix of this.#entries.keys())
      if (path.startsWith(prefix) && prefix.length > longest.length) longest = prefix;
    return this.#entries.get(longest);
  }

  #byRegion(url: URL): URL[] {
    if (url.protocol !== "https:" || url.port) return [];
    const hostname = hostOf(url);
    return this.#sites
      .filter(({ regional }) => regional.some((pattern) => pattern.test(hostname)))
      .map(({ host }) => new URL(`https://${host}${url.pathname}`));
  }

  /** Reads the environment now, because a program may load its `.env` after `install`. */
  #byVariable(url: URL, path: string): URL[] {
    const found: { derived: URL; depth: number; agrees: boolean }[] = [];
    for (const { host, variables, base, roots } of this.#sites) {
      for (const name of variables) {
        const value = process.env[name];
        const root = value ? parseUrl(value) : undefined;
        if (!root || !path.startsWith(normalized(root))) continue;
        const depth = segmentsOf(root).length;
        const rest = segmentsOf(url).slice(depth);
        const derived = new URL(
          `https://${host}${roots.includes(rest[0] ?? "") ? "" : base}/${rest.join("/")}`,
        );
        found.push({ derived, depth, agrees: detectByUrl(url) === detectByUrl(derived) });
      }
    }
    found.sort((a, b) => Number(b.agrees) - Number(a.agrees) || b.depth - a.depth);
    return found.map(({ derived }) => derived);
  }
}

/** Returns undefined for anything but an HTTP or HTTPS URL. */
export function parseUrl(text: string): URL | undefined {
  try {
    const url = new URL(text);
    return url.protocol === "https:" || url.protocol === "http:" ? url : undefined;
  } catch {
    return undefined;
  }
}

/** Returns a prefix in its normalized spelling. */
export function checkPrefix(text: string): string {
  const url = /^https?:\/\/[^/@]+(\/|$)/i.test(text) && !/[?#*{ ]/.test(text) ? parseUrl(text) : undefined;
  if (url) return normalized(url);
  // A query or user information may be a credential.
  const shown = text.split("?")[0]?.split("@").pop();
  throw new ConfigurationError(
    `install: invalid URL "${shown}": expected a prefix such as https://api.openai.com, without a query, credentials or wildcards.`,
  );
}

function hostOf({ hostname }: URL): string {
  return hostname.replace(/\.$/, "");
}

function segmentsOf({ pathname }: URL): string[] {
  return pathname.split("/").filter(Boolean);
}

/** Returns the origin and the path, in one spelling and with a slash after each segment. */
function normalized(url: URL): string {
  return [`${url.protocol}//${hostOf(url)}:${url.port}`, ...segmentsOf(url).map(normalizedSegment), ""].join(
    "/",
  );
}

function normalizedSegment(segment: string): string {
  try {
    return encodeURIComponent(decodeURIComponent(segment));
  } catch {
    return segment;
  }
}
