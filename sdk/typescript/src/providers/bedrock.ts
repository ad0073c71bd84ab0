/** The parts of Amazon Bedrock's protocol that a profile cannot describe: its paths, usage headers and binary streams. */

import { Buffer } from "node:buffer";
import { PROVIDERS } from "../data.generated.js";
import { parseJson } from "../transport.js";
import { isObject } from "../validate.js";

export const STREAM_TYPE = "application/vnd.amazon.eventstream";
const RULES = PROVIDERS.bedrock;
const PRELUDE = 12;
const CHECKSUM = 4;
const FRAME_BYTES_MAX = 16 << 20;
/** The header's name, and the type of a string. Its length follows in two bytes. */
const EXCEPTION = ":exception-type\x07";

/** Returns the model id or ARN in a path, or undefined if that is no path of Bedrock. */
export function modelIn(path: string): string | undefined {
  const [start, end] = [path.indexOf(RULES.model_after), path.lastIndexOf("/")];
  if (start < 0 || !RULES.endpoints.includes(path.slice(end))) return undefined;
  return path.slice(start + RULES.model_after.length, end) || undefined;
}

/** Returns the tokens that Bedrock takes from its quotas for each output token, or 1 for another provider. */
export function outputWeight(hostname: string, path: string, named: () => string | undefined): number {
  const model = modelIn(path) ?? (hostname.startsWith(RULES.host_starts) ? named() : undefined);
  if (model === undefined) return 1;
  return (
    RULES.output_weights.find(({ contains }) => contains.some((part) => model.includes(part)))?.weight ?? 1
  );
}

/** Returns the usage that headers report. The bodies of many models have none. */
export function usageIn(headers: Headers): { input?: number; output?: number } {
  const [input, output] = [RULES.usage_headers.input, RULES.usage_headers.output].map(
    (name) => /^\d{1,15}$/.exec(headers.get(name) ?? "")?.[0],
  );
  return input ? { input: Number(input), output: Number(output ?? 0) } : {};
}

/**
 * Splits a stream into events. A frame has its length, the length of its headers, a checksum, the
 * headers, the payload and another checksum. The application's SDK verifies the checksums.
 */
export class Frames {
  #buffer = Buffer.alloc(0);
  #isCorrupt = false;

  push(chunk: Uint8Array): unknown[] {
    const events = [];
    if (!this.#isCorrupt) this.#buffer = Buffer.concat([this.#buffer, chunk]);
    while (this.#buffer.length >= PRELUDE) {
      const [length, payloadAt] = [this.#buffer.readUInt32BE(0), PRELUDE + this.#buffer.readUInt32BE(4)];
      this.#isCorrupt = length < payloadAt + CHECKSUM || length > FRAME_BYTES_MAX;
      if (this.#isCorrupt || this.#buffer.length < length) break;
      const headers = this.#buffer.toString("latin1", PRELUDE, payloadAt);
      events.push(eventOf(headers, this.#buffer.toString("utf8", payloadAt, length - CHECKSUM)));
      this.#buffer = this.#buffer.subarray(length);
    }
    return events;
  }
}

function eventOf(headers: string, payload: string): unknown {
  const exception = headers.split(EXCEPTION)[1];
  if (exception) return { error: { type: exception.slice(2, 2 + exception.charCodeAt(1)) } };
  const event = parseJson(payload);
  return isObject(event) && typeof event.bytes === "string"
    ? parseJson(Buffer.from(event.bytes, "base64").toString())
    : event;
}
