/** Reading of usage and errors from a response body as it passes through. */

import { Buffer } from "node:buffer";
import { parseJson } from "../transport.js";
import { isObject } from "../validate.js";
import { count, formatOf, type Provider, select, strings, tokens, USAGE } from "./profile.js";

/** The largest JSON body or stream line that is parsed, in UTF-16 units. Larger ones keep the charge. */
const TEXT_MAX = 32 << 20;
const COUNT_MAX = 2 ** 52;

export type Used = { input?: number; output?: number };

export function usageOf(provider: Provider, json: unknown): Used {
  const find = (paths: string[]) => paths.flatMap((path) => select(json, path)).find(isObject);
  const complete = find(USAGE.roots);
  const usage = complete ?? find(USAGE.input_only_roots);
  const read = (alternatives: string[][]) =>
    alternatives
      .find(([first = ""]) => count(usage, first) !== undefined)
      ?.reduce((sum, path) => sum + (count(usage, path) ?? 0), 0);

  const used: Used = {};
  const [input, total] = [read(USAGE.input), read(USAGE.total)];
  const rest = input !== undefined && total !== undefined && total >= input ? total - input : undefined;
  const output = read(USAGE.output) ?? rest;
  const cached = provider.counts_cached ? 0 : (read(USAGE.cached) ?? 0);
  if (input !== undefined) used.input = Math.min(Math.max(input - cached, 0), COUNT_MAX);
  if (complete && output !== undefined) used.output = Math.min(output, COUNT_MAX);
  return used;
}

/** Consumes a JSON body or a stream of server-sent events. */
export class Meter {
  used: Used = {};
  /** The parsed body, or in a stream the first event with an error. */
  json: unknown;
  /** True after `data: [DONE]`. */
  done = false;
  readonly #decoder = new TextDecoder();
  /** The body or the current line. Undefined while an oversized one is skipped. */
  #text: string | undefined = "";
  #textBytes = 0;

  constructor(
    private readonly provider: Provider,
    readonly stream: boolean,
  ) {}

  push(chunk: Uint8Array): void {
    const text = this.#decoder.decode(chunk, { stream: true });
    const [first = "", ...lines] = this.stream ? text.split(/[\r\n]/) : [text];
    this.#append(first);
    for (const line of lines) {
      this.#endLine();
      this.#append(line);
    }
  }

  /** Call once. `complete` is false if the body was cancelled or failed. */
  finish(complete: boolean): void {
    if (!this.stream) {
      this.json = parseJson(this.#text ?? "");
      this.used = usageOf(this.provider, this.json);
      return;
    }
    if (complete) this.#endLine();
    if ((complete || this.done) && this.json === undefined && this.#textBytes > 0) {
      this.used.output ??= tokens(this.#textBytes);
    }
  }

  #append(text: string): void {
    if (this.#text !== undefined) this.#text = this.#text.length > TEXT_MAX ? undefined : this.#text + text;
  }

  #endLine(): void {
    const line = this.#text;
    this.#text = "";
    if (!line?.startsWith("data:")) return;
    const data = line.slice("data:".length).trim();
    if (data === "[DONE]") this.done = true;
    const event = data.startsWith("{") ? parseJson(data) : undefined;
    if (!isObject(event)) return;
    if (isObject(event.error)) this.json ??= event;
    Object.assign(this.used, usageOf(this.provider, event));
    for (const path of formatOf(this.provider)?.stream_text ?? []) {
      for (const text of strings(event, path)) this.#textBytes += Buffer.byteLength(text);
    }
  }
}
