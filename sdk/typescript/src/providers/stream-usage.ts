/**
 * Asks an OpenAI-style chat stream for its usage, and hides the chunk that this adds.
 *
 * That chunk has no choices, which breaks a program that reads `choices[0]` of every chunk. All other
 * bytes of the request and the response stay as they are. They are handled as Latin-1, which keeps them.
 */

import { Buffer } from "node:buffer";
import { PROVIDERS } from "../data.generated.js";
import { parseJson } from "../transport.js";
import { isObject } from "../validate.js";
import type { Body, Content } from "./body.js";
import { isWithin } from "./profile.js";
import type { Endpoint } from "./request.js";

export const STREAM_USAGE = PROVIDERS.stream_usage;
const KEY = "stream_options";
/** A string, or a token that may end a member's value. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],]/g;
/** A larger event is no usage chunk, and is not held back. */
const EVENT_BYTES_MAX = 64 << 10;
const EVENT_END = /\n\r?\n|\r\r/g;
const HAS_USAGE = /"usage"\s*:\s*\{/;

/** Returns the body with `include_usage`, if the request is a stream that lacks it and may be changed. */
export function withUsage(
  endpoint: Endpoint,
  headers: HeadersInit,
  { json, content }: Body,
): Content | undefined {
  if (content === undefined || !isObject(json) || json.stream !== true) return undefined;
  const options = json[KEY] ?? {};
  if (!isObject(options) || options.include_usage != null || !mayChange(endpoint, new Headers(headers)))
    return undefined;
  const text = typeof content === "string" ? content : latin1(content);
  const value = JSON.stringify({ ...options, include_usage: true });
  const member = `"${KEY}":${typeof content === "string" ? value : latin1(Buffer.from(value))}`;
  const close = text.lastIndexOf("}");
  const [start, end] = (KEY in json && spanOf(text, KEY)) || [close, close];
  const changed = `${text.slice(0, start)}${start === close ? "," : ""}${member}${text.slice(end)}`;
  return typeof content === "string" ? changed : new Uint8Array(Buffer.from(changed, "latin1"));
}

function mayChange(endpoint: Endpoint, headers: Headers): boolean {
  const { format, path, except_hosts, signed_headers, signed_text } = STREAM_USAGE;
  const { provider, url } = endpoint;
  if (provider.format !== format || !endpoint.isPostTo([path])) return false;
  if (except_hosts.some((host) => isWithin(url.hostname, host))) return false;
  const isEncoded = !/^(identity)?$/i.test(headers.get("content-encoding") ?? "");
  const isSigned =
    [...headers.keys()].some((name) => signed_headers.some((part) => name.includes(part))) ||
    `${headers.get("authorization")} ${url.search}`.toLowerCase().includes(signed_text);
  return !isEncoded && !isSigned;
}

/** Finds the last member of that name in a JSON object. Serializing the object again would round large integers. */
function spanOf(json: string, name: string): [start: number, end: number] | undefined {
  let span: [number, number] | undefined;
  let start: number | undefined;
  let [depth, isKey] = [0, false];
  for (const { 0: token, index } of json.matchAll(TOKEN)) {
    if (depth === 1 && start !== undefined && (token === "," || token === "}"))
      [span, start] = [[start, index], undefined];
    if (isKey && parseJson(token) === name) start = index;
    if (token === "{" || token === "[") depth++;
    else if (token === "}" || token === "]") depth--;
    isKey = depth === 1 && (token === "{" || token === ",");
  }
  return span;
}

/** Returns true if the response to a changed request rejects the change. `start` is that of its body. */
export function rejectsUsage(status: number, start: Uint8Array): boolean {
  const { statuses, contains, error_bytes } = STREAM_USAGE;
  const text = latin1(start.subarray(0, error_bytes));
  return statuses.includes(status) && contains.some((name) => text.includes(name));
}

/** Removes the usage chunk from server-sent events. Each other event passes once it is complete. */
export class UsageFilter {
  #held = "";
  /** True if the start of the event has passed because of its size. */
  #isPassing = false;

  /** Returns the bytes to pass on. */
  push(chunk: Uint8Array): Uint8Array {
    const text = this.#held + latin1(chunk);
    let [passed, start] = ["", 0];
    for (const { 0: blank, index } of text.matchAll(EVENT_END)) {
      const event = text.slice(start, index + blank.length);
      passed += this.#shown(event);
      start += event.length;
    }
    this.#isPassing ||= text.length - start > EVENT_BYTES_MAX;
    // The last two bytes may be the beginning of the event's end.
    const end = this.#isPassing ? Math.max(text.length - 2, start) : start;
    this.#held = text.slice(end);
    return Buffer.from(passed + text.slice(start, end), "latin1");
  }

  /** Returns the bytes that were held back when the stream ended. */
  end(): Uint8Array {
    const rest = this.#shown(this.#held);
    this.#held = "";
    return Buffer.from(rest, "latin1");
  }

  #shown(event: string): string {
    const isHidden = !this.#isPassing && HAS_USAGE.test(event) && event.split(/[\r\n]/).some(isUsageLine);
    this.#isPassing = false;
    return isHidden ? "" : event;
  }
}

function isUsageLine(line: string): boolean {
  const data = line.startsWith("data:") ? parseJson(line.slice("data:".length)) : undefined;
  if (!isObject(data) || !isObject(data.usage) || data.error != null) return false;
  const choices = data.choices ?? [];
  return Array.isArray(choices) && choices.length === 0;
}

function latin1({ buffer, byteOffset, byteLength }: Uint8Array): string {
  return Buffer.from(buffer, byteOffset, byteLength).toString("latin1");
}
