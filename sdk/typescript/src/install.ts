/**
 * `rq.install`: limits the requests below some URLs, in the whole process.
 *
 * It replaces the global `fetch`. A client that was created earlier has kept the original function, so on Node.js
 * `undici/` finds that client's requests one level lower, and hands them to the same layers.
 */

import { ConfigurationError } from "./errors.js";
import type { Fetch, Layer, ResourceFunction } from "./fetch.js";
import { processWide } from "./process-wide.js";
import { HAS_UNDICI, isNativeFetch, watchUndici } from "./undici/index.js";
import { checkPrefix, type Match, parseUrl, UrlTable } from "./url-table.js";
import { isObject } from "./validate.js";

/** The URLs of one call of `install`. */
export interface Installation extends Disposable {
  /** Stops limiting these URLs, except those that a later call has replaced. */
  uninstall(): void;
}

/** The resources by URL prefix. `null` exempts a URL. */
export type InstallTable = Readonly<Record<string, string | ResourceFunction | null>>;

/**
 * The client that installs a table.
 * @internal
 */
export interface Installer {
  layerOf(resource: string | ResourceFunction): Layer;
  /** Logs the error of a request that cannot be limited. Undefined if such a request may pass. */
  onEscape: ((message: string) => void) | undefined;
}

interface Entry extends Pick<Installer, "onEscape"> {
  /** Undefined if the URL is exempt. */
  layer: Layer | undefined;
}

const state = processWide("installed", () => ({
  table: new UrlTable<Entry>(),
  /** The function that each replacement has replaced. */
  replaced: new WeakMap<Fetch, Fetch>(),
  /** The functions that send a request at once, and never to a layer. */
  direct: new WeakSet<Fetch>(),
  /** The number of replacements that are still in place. */
  depth: 0,
  unwatch: undefined as (() => void) | undefined,
}));
const { table, replaced, direct } = state;

/**
 * Returns true if `send` is an unknown wrapper, which may pass the request to an installed layer.
 * @internal
 */
export function mayReachLayer(send: Fetch, input: Parameters<Fetch>[0]): boolean {
  return !direct.has(replaced.get(send) ?? send) && find(input)?.entry.layer !== undefined;
}

/** @internal */
export function urlOf(input: Parameters<Fetch>[0]): string {
  return isObject(input) && "url" in input ? String(input.url) : String(input);
}

/** @internal */
export function install(resources: InstallTable, installer: Installer): Installation {
  const own = entriesOf(resources, installer);
  replaceFetch();
  table.add(own);
  if (HAS_UNDICI) state.unwatch ??= watchUndici(findForUndici);

  const uninstall = () => {
    table.remove(own);
    if (!table.isEmpty) return;
    state.unwatch?.();
    state.unwatch = undefined;
    // If another library has wrapped the replacement, that stays, and passes everything on.
    const original = replaced.get(globalThis.fetch);
    if (!original) return;
    globalThis.fetch = original;
    state.depth--;
  };
  return { uninstall, [Symbol.dispose]: uninstall };
}

function entriesOf(resources: InstallTable, { layerOf, onEscape }: Installer): Map<string, Entry> {
  if (!isObject(resources) || Object.keys(resources).length === 0) {
    throw new ConfigurationError(
      'install: expected an object such as { "https://api.openai.com": "openai/{model}" }.',
    );
  }
  const entries = new Map<string, Entry>();
  for (const [url, resource] of Object.entries(resources)) {
    const prefix = checkPrefix(url);
    if (entries.has(prefix))
      throw new ConfigurationError(`install: ${url} is given twice, in different spellings.`);
    // An unset variable is undefined, and must not exempt a URL.
    if (resource !== null && typeof resource !== "string" && typeof resource !== "function")
      throw new ConfigurationError(`install: expected a resource name, a function or null for ${url}.`);
    entries.set(prefix, { layer: resource === null ? undefined : layerOf(resource), onEscape });
  }
  return entries;
}

function replaceFetch(): void {
  const inner = globalThis.fetch;
  if (replaced.has(inner)) return;
  const limited: Fetch = (...request) => {
    const match = find(request[0]);
    const layer = match?.entry.layer;
    return layer ? layer(inner, request[0], request[1], match.derived) : inner(...request);
  };
  // Bun's `fetch` has properties, and frameworks mark the one that they have wrapped.
  Object.assign(limited, inner);
  if (typeof inner !== "function" || !Reflect.set(globalThis, "fetch", limited)) {
    throw new ConfigurationError("install: cannot replace the global fetch. Pass rq.fetch to each client.");
  }
  replaced.set(limited, inner);
  // On Node.js, the layers are also below every wrapper of the native function.
  if (state.depth++ === 0 && (!HAS_UNDICI || isNativeFetch(inner))) direct.add(inner);
}

function find(input: Parameters<Fetch>[0]): Match<Entry> | undefined {
  const url = table.isEmpty ? undefined : parseUrl(urlOf(input));
  return url && table.find(url);
}

function findForUndici(url: string) {
  const match = find(url);
  const layer = match?.entry.layer;
  if (!layer) return undefined;
  const limit = (send: Fetch, init: RequestInit) => {
    direct.add(send);
    return layer(send, url, init, match.derived);
  };
  return { limit, onEscape: match.entry.onEscape };
}
