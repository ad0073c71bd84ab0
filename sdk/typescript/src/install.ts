/** `rq.install`: replaces the global `fetch` by one that limits the requests below some URLs. */

import { ConfigurationError } from "./errors.js";
import type { Fetch, Layer } from "./fetch.js";
import { marksOf } from "./marks.js";
import { isObject } from "./validate.js";

/** The URLs of one call of `install`. */
export interface Installation extends Disposable {
  /** Stops limiting these URLs, except those that a later call has replaced. */
  uninstall(): void;
}

interface Entry {
  layer: Layer;
  host: string;
  /** Logs to the client that has installed the prefix. */
  warnOnce(message: string): void;
}

/** The entries of the whole process, by prefix. */
const entries = new Map<string, Entry>();
/** The function that each replacement has replaced. */
const replaced = new WeakMap<Fetch, Fetch>();
/** The number of replacements that are still in place, and the function below the first. */
const stack: { depth: number; bottom?: Fetch } = { depth: 0 };

/**
 * Returns true if `send` is an unknown wrapper, which may pass the request to an installed layer.
 * @internal
 */
export function mayReachLayer(send: Fetch, input: Parameters<Fetch>[0]): boolean {
  const next = replaced.get(send) ?? send;
  return next !== stack.bottom && find(parse(input)) !== undefined;
}

/** @internal */
export function urlOf(input: Parameters<Fetch>[0]): string {
  return isObject(input) && "url" in input ? String(input.url) : String(input);
}

/** @internal */
export function install(
  resources: Readonly<Record<string, string>>,
  layerOf: (resource: string) => Layer,
  warnOnce: Entry["warnOnce"],
): Installation {
  if (!isObject(resources) || Object.keys(resources).length === 0) {
    throw new ConfigurationError(
      'install: expected an object such as { "https://api.openai.com": "openai/{model}" }.',
    );
  }
  const own = new Map<string, Entry>();
  for (const [url, resource] of Object.entries(resources)) {
    const prefix = checkPrefix(url);
    if (own.has(prefix))
      throw new ConfigurationError(`install: ${url} is given twice, in different spellings.`);
    if (typeof resource !== "string")
      throw new ConfigurationError(`install: expected a resource name for ${url}.`);
    own.set(prefix, { layer: layerOf(resource), host: hostOf(new URL(url)), warnOnce });
  }
  replaceFetch();
  for (const [prefix, entry] of own) entries.set(prefix, entry);

  const uninstall = () => {
    for (const [prefix, entry] of own) if (entries.get(prefix) === entry) entries.delete(prefix);
    // If another library has wrapped the replacement, that stays, and passes everything on.
    const original = entries.size === 0 && replaced.get(globalThis.fetch);
    if (!original) return;
    globalThis.fetch = original;
    stack.depth--;
  };
  return { uninstall, [Symbol.dispose]: uninstall };
}

function replaceFetch(): void {
  const inner = globalThis.fetch;
  if (replaced.has(inner)) return;
  const limited: Fetch = (...request) => {
    const url = parse(request[0]);
    const layer = find(url);
    if (layer) return layer(inner, ...request);
    if (url) warnAboutSubdomain(url, request[1]);
    return inner(...request);
  };
  // Bun's `fetch` has properties, and frameworks mark the one that they have wrapped.
  Object.assign(limited, inner);
  if (typeof inner !== "function" || !Reflect.set(globalThis, "fetch", limited)) {
    throw new ConfigurationError("install: cannot replace the global fetch. Pass rq.fetch to each client.");
  }
  replaced.set(limited, inner);
  if (stack.depth++ === 0) stack.bottom = inner;
}

/** Returns a request's URL, unless it is invalid or nothing is installed. */
function parse(input: Parameters<Fetch>[0]): URL | undefined {
  const text = urlOf(input);
  if (entries.size === 0) return undefined;
  try {
    return new URL(text);
  } catch {
    return undefined;
  }
}

/** Returns the layer of the longest prefix of a URL. */
function find(parsed: URL | undefined): Layer | undefined {
  if (!parsed) return undefined;
  const url = normalized(parsed);
  let longest = "";
  for (const prefix of entries.keys())
    if (url.startsWith(prefix) && prefix.length > longest.length) longest = prefix;
  return entries.get(longest)?.layer;
}

/** An SDK may choose a host such as `eu.api.openai.com` itself. Its quota may be separate, so it stays unlimited. */
function warnAboutSubdomain(url: URL, init: RequestInit | undefined): void {
  // A marked request has passed `rq.fetch`.
  if (marksOf(init ?? {})) return;
  const host = hostOf(url);
  const installed = [...entries.values()];
  const parent = installed.find((each) => host.endsWith(`.${each.host}`));
  if (!parent || installed.some((each) => each.host === host)) return;
  parent.warnOnce(
    `requests to ${host} are not limited: install has ${parent.host}, but not its subdomains. Add the URL.`,
  );
}

function hostOf({ hostname }: URL): string {
  return hostname.replace(/\.$/, "");
}

/** Returns the origin and the path, in one spelling and with a slash after each segment. */
function normalized({ protocol, hostname, port, pathname }: URL): string {
  const segments = pathname.split("/").filter(Boolean).map(normalizedSegment);
  return [`${protocol}//${hostname.replace(/\.$/, "")}:${port}`, ...segments, ""].join("/");
}

function normalizedSegment(segment: string): string {
  try {
    return encodeURIComponent(decodeURIComponent(segment));
  } catch {
    return segment;
  }
}

function checkPrefix(text: string): string {
  if (/^https?:\/\/[^/@]+(\/|$)/i.test(text) && !/[?#*{ ]/.test(text) && URL.canParse(text)) {
    return normalized(new URL(text));
  }
  // A query or user information may be a credential.
  const shown = text.split("?")[0]?.split("@").pop();
  throw new ConfigurationError(
    `install: invalid URL "${shown}": expected a prefix such as https://api.openai.com, without a query, credentials or wildcards.`,
  );
}
