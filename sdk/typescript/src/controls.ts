/** The `RateQueue-*` request headers, which set the options of one request, as at the proxy. */

import type { AcquireOptions } from "./types.js";
import { invalid } from "./validate.js";

export const CONTROL_HEADERS = ["ratequeue-priority", "ratequeue-lane", "ratequeue-metadata"];

/** Applies the values of `CONTROL_HEADERS` to the options. Throws `ConfigurationError`. */
export function applyControls(options: AcquireOptions, [priority, lane, metadata]: (string | null)[]): void {
  if (priority != null && !/^\d$/.test(priority)) throw invalid("RateQueue-Priority", priority, "0 to 9");
  if (priority) options.priority = Number(priority);
  if (lane) options.lane = parseLane(lane);
  if (metadata) options.metadata = { ...options.metadata, ...parseMetadata(metadata) };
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
