/** Typed access to the shared provider data. `sdk/conformance/providers.md` defines its meaning. */

import { PROVIDERS } from "../data.generated.js";
import { invalid, isObject } from "../validate.js";

export interface Format {
  generate: string[];
  embed: string[];
  input: string[];
  max_output: string[];
  choices: string[];
  stream_text: string[];
  error: unknown;
}

export interface LimitFilter {
  costs: string[];
  window_ms: number;
}

export interface Rule {
  status: number[];
  header?: string;
  equals?: string;
  path?: string;
  contains?: string[];
  outcome: string;
  exhausts?: LimitFilter;
}

export interface Provider {
  format: string | null;
  counts_cached: boolean;
  headers: (LimitFilter & { name: string })[];
  rejections: Rule[];
  retry_delay_path?: string;
  reset_header?: string;
}

export const { estimate: ESTIMATE, usage: USAGE } = PROVIDERS;
const providers = new Map<string, Provider>(Object.entries(PROVIDERS.providers));
const formats = new Map<string | null, Format>(Object.entries(PROVIDERS.formats));
const detection: { host?: string; path?: string; provider: string }[] = PROVIDERS.detect;

export function providerNamed(name: string): Provider {
  const provider = providers.get(name);
  if (provider) return provider;
  throw invalid("provider", name, `one of ${[...providers.keys()].join(", ")}`);
}

export function formatOf(provider: Provider): Format | undefined {
  return formats.get(provider.format);
}

/** Names the provider of a URL. The SDK decides where the URL does not, as for `/v1/models`. */
export function detect({ hostname, pathname }: URL, userAgent = ""): string {
  const match = detection.find(({ host, path }) =>
    host === undefined ? pathname.includes(path ?? "") : hostname === host || hostname.endsWith(`.${host}`),
  );
  const sdk = /(?:^|^Azure|ai-sdk[/-])(openai|anthropic)\//i.exec(userAgent)?.[1];
  return match?.provider ?? sdk?.toLowerCase() ?? "http";
}

/** Returns the values at a path such as `choices.*.text`. */
export function select(root: unknown, path: string): unknown[] {
  let values = [root];
  for (const step of path.split(".")) {
    values = values.flatMap((value) => {
      if (step === "*") return Array.isArray(value) ? value : [];
      return isObject(value) && Object.hasOwn(value, step) ? [value[step]] : [];
    });
  }
  return values;
}

export function strings(root: unknown, path: string): string[] {
  return select(root, path).filter((value) => typeof value === "string");
}

export function count(root: unknown, path: string): number | undefined {
  const [value] = select(root, path);
  return typeof value === "number" && Number.isSafeInteger(value) && value >= 0 ? value : undefined;
}

export function tokens(bytes: number): number {
  return Math.ceil(bytes / ESTIMATE.bytes_per_token);
}

/** Formats one of RateQueue's own errors as the provider would. */
export function errorBody(provider: Provider, status: number, code: string, message: string): string {
  const values = new Map<unknown, unknown>([
    ["$status", status],
    ["$code", code],
    ["$message", message],
  ]);
  const template = formatOf(provider)?.error ?? PROVIDERS.plain_error;
  // Filled first and serialized afterwards, so that a message cannot act as a placeholder.
  return JSON.stringify(JSON.parse(JSON.stringify(template), (_, value) => values.get(value) ?? value));
}
