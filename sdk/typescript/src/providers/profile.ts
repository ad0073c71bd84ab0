/** Typed access to the shared provider data. `sdk/conformance/providers.md` defines its meaning. */

import { PROVIDERS } from "../data.generated.js";
import { invalid } from "../validate.js";
import { modelIn } from "./bedrock.js";
import { firstSum, select } from "./paths.js";

export interface Format {
  generate: string[];
  embed: string[];
  /** The endpoints that make a model work, although their text does not predict the usage. */
  starts: string[];
  /** Those of `starts` whose work continues after the response. */
  outlasts: string[];
  input: string[];
  schemas: string[];
  hidden_input: string[];
  max_output: string[];
  choices: string[];
  input_first: boolean;
  stream_text: string[];
  error: unknown;
}

export interface Reservation {
  path: string;
  rule: string;
  on_arrival: boolean;
  /** True if the provider documents the rule, but its recent responses do not show it. */
  doubtful?: boolean;
}

export interface Provider {
  format: string | null;
  counts_cached: boolean;
  /** Names of lists of headers. */
  headers: string[];
  /** Names of lists of rules. */
  rejections: string[];
  identity?: { host: string; header: string };
  limited_separately?: string[];
  model_after?: string[];
  uncounted?: number[];
  reserves?: Reservation[];
}

export const { estimate: ESTIMATE, usage: USAGE, billing: BILLING, errors: ERRORS } = PROVIDERS;
const providers = new Map<string, Provider>(Object.entries(PROVIDERS.providers));
const formats = new Map<string | null, Format>(Object.entries(PROVIDERS.formats));

export function providerNamed(name: string): Provider {
  const provider = providers.get(name);
  if (provider) return provider;
  throw invalid("provider", name, `one of ${[...providers.keys()].join(", ")}`);
}

export function formatOf(provider: Provider): Format | undefined {
  return formats.get(provider.format);
}

/** The facts beside its URL that decide a request's profile. */
export interface Clues {
  userAgent?: string | undefined;
  /** The same request on a provider's global host, if `install` has matched that. */
  derived?: URL | undefined;
  mayBeBedrock?: boolean;
}

/** Names the provider of a request. The SDK decides where the URL does not, as for `/v1/models`. */
export function detect(url: URL, { userAgent = "", derived, mayBeBedrock }: Clues = {}): string {
  const [own, global] = [detectByUrl(url), derived && detectByUrl(derived)];
  // Many providers have OpenAI's paths, and only the host tells them apart.
  if (global && (!own || (own === "openai" && providerNamed(global).format === "openai"))) return global;
  if (own) return own;
  if (mayBeBedrock && modelIn(url.pathname)) return "bedrock";
  const sdk = PROVIDERS.detect_by_agent.find(
    ({ starts, contains }) =>
      starts.some((text) => userAgent.startsWith(text)) || contains.some((text) => userAgent.includes(text)),
  );
  return sdk?.provider ?? "http";
}

export function detectByUrl(url: URL): string | undefined {
  return firstMatch(PROVIDERS.detect, url);
}

/** Names the provider of a plain request whose resource counts tokens. */
export function detectForTokens(url: URL, derived?: URL): string | undefined {
  const rules = PROVIDERS.detect_for_tokens;
  return firstMatch(rules, url) ?? (derived && firstMatch(rules, derived));
}

function firstMatch(rules: { host?: string; path?: string; ends?: string; provider: string }[], url: URL) {
  const [hostname, pathname] = [url.hostname, decodedPath(url)];
  return rules.find(
    ({ host, path = "", ends = "" }) =>
      pathname.includes(path) && pathname.endsWith(ends) && (host === undefined || isWithin(hostname, host)),
  )?.provider;
}

export function decodedPath({ pathname }: URL): string {
  try {
    return pathname.includes("%") ? decodeURIComponent(pathname) : pathname;
  } catch {
    return pathname;
  }
}

/** Returns true for a domain and its subdomains. */
export function isWithin(hostname: string, domain: string): boolean {
  return `.${hostname}`.endsWith(`.${domain}`);
}

const PARTS = `${USAGE.parts}.*`;

/** Returns a function that reads a count of a usage object, or its sum over the object's iterations if that is larger. */
export function withParts(alternatives: string[][]): (usage: unknown) => number | undefined {
  const countIn = firstSum(alternatives);
  return (usage) => {
    const own = countIn(usage);
    let summed = 0;
    for (const part of select(usage, PARTS)) summed += countIn(part) ?? 0;
    return summed > (own ?? 0) ? summed : own;
  };
}

export const outputIn = withParts(USAGE.output);
export const totalIn = firstSum(USAGE.total);

export function tokens(bytes: number): number {
  return Math.ceil(bytes / ESTIMATE.bytes_per_token);
}

/** Formats one of RateQueue's own errors as the provider would. */
export function errorBody(provider: Provider, status: number, code: string, message: string): object {
  const values = new Map<unknown, unknown>([
    ["$status", status],
    ["$code", code],
    ["$message", message],
  ]);
  const template = formatOf(provider)?.error ?? PROVIDERS.plain_error;
  // Filled after parsing, so that a message cannot act as a placeholder.
  return JSON.parse(JSON.stringify(template), (_, value) => values.get(value) ?? value);
}
