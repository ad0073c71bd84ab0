/** The `RateQueue-*` request headers, which set the options of one request, as at the proxy. */

import { ConfigurationError } from "./errors.js";
import { encodeId } from "./names.js";
import type { RequestOptions } from "./types.js";
import { checkLane, checkMetadata, invalid } from "./validate.js";

const PREFIX = "ratequeue-";

export type Tenant = Pick<RequestOptions, "lane" | "metadata">;

/** The values of the headers, by the rest of their names. */
export type Controls = Readonly<Record<string, string>>;

/** Removes every `RateQueue-*` header. Returns undefined if there is none. */
export function takeControls(headers: Headers): Controls | undefined {
  const found = [...headers].filter(([name]) => name.startsWith(PREFIX));
  if (found.length === 0) return undefined;
  for (const [name] of found) headers.delete(name);
  return Object.fromEntries(found.map(([name, value]) => [name.slice(PREFIX.length), value]));
}

/** Returns the options that the headers set. Throws `ConfigurationError`, also if the program has `stated` another tenant. */
export function parseControls(
  { priority, lane, metadata }: Controls,
  stated: Tenant = {},
): Tenant & { priority?: number } {
  if (priority !== undefined && !/^\d$/.test(priority))
    throw invalid("RateQueue-Priority", priority, "0 to 9");
  const options = {
    ...(priority && { priority: Number(priority) }),
    ...(lane && { lane: parseLane(lane) }),
    ...(metadata && { metadata: parseMetadata(metadata) }),
  };
  if (options.lane && stated.lane != null && encodeId(options.lane) !== encodeId(stated.lane))
    throw conflict("RateQueue-Lane", "lanes", options.lane, stated.lane);
  for (const [key, own] of Object.entries(stated.metadata ?? {})) {
    const given = options.metadata && Object.hasOwn(options.metadata, key) ? options.metadata[key] : own;
    if (given !== own) throw conflict("RateQueue-Metadata", `values for ${key}`, given, own);
  }
  return options;
}

function conflict(header: string, what: string, given: unknown, own: unknown): ConfigurationError {
  return new ConfigurationError(
    `The header ${header} and rq.options, rq.fetch or rq.install have different ${what}: "${given}" and "${own}". Remove one of them.`,
  );
}

/** Returns the headers that set these options at a proxy. */
export function controlHeaders({ priority, lane, metadata = {} }: RequestOptions): Record<string, string> {
  const pairs = Object.entries(checkMetadata(metadata)).map((pair) => pair.map(encodeURIComponent).join("="));
  return {
    ...(priority !== undefined && { [`${PREFIX}priority`]: String(priority) }),
    ...(lane != null && { [`${PREFIX}lane`]: checkLane(lane) }),
    ...(pairs.length > 0 && { [`${PREFIX}metadata`]: pairs.join(",") }),
  };
}

/** Reads a lane in any percent-encoding. A comma would be from a repeated header. */
function parseLane(header: string): string {
  const lane = /[\s,]/.test(header) ? undefined : decode(header.replace(/%(?![\da-f]{2})/gi, "%25"));
  if (lane) return lane;
  throw invalid(
    "RateQueue-Lane",
    header,
    "text with spaces, commas and non-ASCII characters percent-encoded",
  );
}

/** Reads `KEY=VALUE` pairs. `Headers` joins repeated headers with commas. */
function parseMetadata(header: string): Record<string, string> {
  const pairs = new Map<string, string>();
  for (const pair of header.split(",").filter((each) => each.trim())) {
    const [key, value] = /^([^=]*)=(.*)$/.exec(pair)?.slice(1).map(decode) ?? [];
    if (!key || value === undefined || pairs.has(key)) {
      const expected = "KEY=VALUE with different keys, and with commas and non-ASCII text percent-encoded";
      throw invalid("RateQueue-Metadata", header, expected);
    }
    pairs.set(key, value);
  }
  return Object.fromEntries(pairs);
}

function decode(text: string): string | undefined {
  try {
    return /^[\t -~]*$/.test(text) ? decodeURIComponent(text.trim()) : undefined;
  } catch {
    return undefined;
  }
}
