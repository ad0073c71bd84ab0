/**
 * Reading of the usage, the text and the error in a response body as it passes through.
 *
 * Nearly all events of a stream have only text, which matters only if no usage follows. Their lines
 * are therefore *deferred*: kept unparsed, and dropped when the stream reports its output.
 */

import { Buffer } from "node:buffer";
import { StringDecoder } from "node:string_decoder";
import { parseJson } from "../transport.js";
import { isObject } from "../validate.js";
import { Frames, STREAM_TYPE } from "./bedrock.js";
import { type Bill, ROOTS } from "./bill.js";
import { firstSum, select, selector } from "./paths.js";
import { ERRORS, outputIn, tokens, totalIn, USAGE, withParts } from "./profile.js";
import { errorIn } from "./rejections.js";
import type { Endpoint } from "./request.js";
import { shortenVectors } from "./vectors.js";

/** The largest JSON body or stream line that is parsed, in UTF-16 units. */
const TEXT_MAX = 16 << 20;
/** The end of a larger one, which is searched for its usage. */
const TAIL = 64 << 10;
/** The objects in a usage object, including itself. */
const USAGE_OBJECTS_MAX = 64;
/** Keeps the sum of input and output within the largest load. */
const COUNT_MAX = 2 ** 52;
const usageObjects = selector(ROOTS);
const fullUsages = selector(USAGE.roots);
const inputUsages = selector(USAGE.input_only_roots);
const inputIn = withParts(USAGE.input);
const cachedIn = firstSum(USAGE.cached);
const KEYS = new Set([...ROOTS, ...ERRORS.roots].map((path) => path.split(".").at(-1)));
/** Matches the lines that may have more than text. */
const URGENT = new RegExp(`"(?:${[...KEYS].join("|")})"(?!: ?null)|\\[DONE]`);
/** The deferred text of one stream and of the process, in UTF-16 units. */
const DEFERRED_MAX = { stream: 1 << 20, process: 32 << 20 };

let deferredInProcess = 0;

/** Tokens by dimension. An unknown dimension keeps its charge. */
export type Used = { input?: number | undefined; output?: number | undefined };

/** The form of a body: one JSON value, server-sent events, JSON lines, or Bedrock's binary frames. */
export type Framing = "body" | "events" | "lines" | "frames";

export function framingOf(contentType: string): Framing {
  if (contentType.includes(STREAM_TYPE)) return "frames";
  if (contentType.includes("text/event-stream")) return "events";
  return USAGE.json_lines.some((type) => contentType.includes(type)) ? "lines" : "body";
}

/** Consumes a JSON body or a stream of events. */
export class Meter {
  /** The latest counts that the response has reported. */
  readonly reported: Used = {};
  /** The first error. */
  error: object | undefined;
  /** True after the first event. */
  started = false;
  /** True after the end of the body, or `data: [DONE]`. */
  finished = false;
  readonly isStream: boolean;
  readonly #frames: Frames | undefined;
  readonly #textPaths: string[];
  readonly #decoder = new StringDecoder();
  #deferred = "";
  /** The body or the current line. */
  #buffer = "";
  /** True if the start of the buffer was dropped. */
  #isClipped = false;
  /** The text that has passed since the stream last reported its output. */
  #textBytes = 0;
  #isOutputFinal = false;

  constructor(
    private readonly endpoint: Endpoint,
    private readonly status: number,
    private readonly framing: Framing = "body",
    /** Set if the lease has a spend. */
    private readonly bill?: Bill,
  ) {
    this.isStream = framing !== "body";
    this.#frames = framing === "frames" ? new Frames() : undefined;
    this.#textPaths = (this.isStream && endpoint.format?.stream_text) || [];
  }

  /** The tokens of text since the stream last reported its output. Known after `finish`. */
  get text(): number {
    return tokens(this.#textBytes);
  }

  /** The output that is certain: the last report and the text since then. */
  get produced(): number {
    return Math.min((this.reported.output ?? 0) + this.text, COUNT_MAX);
  }

  /** The reported usage, in which the text of a finished stream replaces a missing output. */
  get usage(): Used {
    const { input, output } = this.reported;
    return { input, output: output ?? ((this.finished && this.produced) || undefined) };
  }

  get hasCounts(): boolean {
    return (this.reported.input ?? this.reported.output) !== undefined;
  }

  /** True if the provider has reported all the usage of a prompt, and not only a running total. */
  get hasFinalUsage(): boolean {
    const { input, output } = this.reported;
    if (input === undefined || this.endpoint.kind !== "generate") return input !== undefined;
    return output !== undefined && (!this.isStream || this.#isOutputFinal || (this.finished && !this.error));
  }

  push(chunk: Uint8Array): void {
    if (this.#frames) {
      for (const event of this.#frames.push(chunk)) this.#read(event);
      return;
    }
    let text = this.#decoder.write(Buffer.from(chunk.buffer, chunk.byteOffset, chunk.byteLength));
    if (!this.started && !this.#buffer) text = text.replace(/^\ufeff/, "");
    const hasVectors = this.endpoint.kind === "embed" && this.status < 300;
    if (!this.isStream) return void this.#append(hasVectors ? shortenVectors(text) : text);
    text = text.replaceAll("\r", "\n");
    const end = text.lastIndexOf("\n") + 1;
    const start = this.#buffer ? text.indexOf("\n") + 1 : 0;
    if (start > 0) {
      this.#append(text.slice(0, start));
      this.#endLine();
    }
    this.#takeLines(text.slice(start, end));
    this.#append(text.slice(end));
  }

  /** Call once. `isComplete` is false if the body was closed early or broke off. */
  finish(isComplete: boolean): void {
    if (this.isStream || this.#isClipped) this.#endLine();
    else for (const event of [parseJson(this.#buffer)].flat()) this.#read(event);
    this.#buffer = "";
    this.#readDeferred();
    this.finished ||= isComplete;
  }

  #append(text: string): void {
    if (this.#buffer.length > TEXT_MAX) {
      this.#buffer = this.#buffer.slice(-TAIL);
      this.#isClipped = true;
    }
    this.#buffer += text;
  }

  #endLine(): void {
    const [line, isClipped] = [this.#buffer, this.#isClipped];
    this.#buffer = "";
    this.#isClipped = false;
    if (isClipped) this.#read(lastUsage(line.slice(-TAIL)));
    else this.#takeLines(line);
  }

  #takeLines(lines: string): void {
    for (let rest = lines; rest; ) {
      const found = this.started ? rest.search(URGENT) : 0;
      if (found < 0) return void this.#defer(rest);
      const start = found && rest.lastIndexOf("\n", found) + 1;
      const end = rest.indexOf("\n", found) + 1 || rest.length;
      this.#defer(rest.slice(0, start));
      this.#readLine(rest.slice(start, end));
      rest = rest.slice(end);
    }
  }

  #defer(lines: string): void {
    this.#deferred += lines;
    deferredInProcess += lines.length;
    if (this.#deferred.length > DEFERRED_MAX.stream || deferredInProcess > DEFERRED_MAX.process)
      this.#readDeferred();
  }

  #takeDeferred(): string {
    const lines = this.#deferred;
    this.#deferred = "";
    deferredInProcess -= lines.length;
    return lines;
  }

  #readDeferred(): void {
    for (const line of this.#takeDeferred().split("\n")) this.#readLine(line);
  }

  #readLine(line: string): void {
    const prefix = this.framing === "lines" ? "" : "data:";
    if (!line.startsWith(prefix)) return;
    const data = line.slice(prefix.length).trim();
    if (data === "[DONE]") this.finished = true;
    else if (data.startsWith("{")) this.#read(parseJson(data));
  }

  #read(event: unknown): void {
    if (!isObject(event)) return;
    const isFirst = !this.started;
    this.started = true;
    this.error ??= errorIn(event, this.status);
    if (this.status >= 400) return;
    const hasUsage = usageObjects(event).length > 0;
    if (hasUsage || isFirst || !this.isStream) this.bill?.read(event, !this.isStream);
    const { input, output }: Used = hasUsage ? usageOf(this.endpoint, event) : {};
    this.reported.input = input ?? this.reported.input;
    let bytes = 0;
    for (const text of select(event, ...this.#textPaths))
      if (typeof text === "string") bytes += Buffer.byteLength(text);
    if (output !== undefined) {
      this.reported.output = output;
      this.#takeDeferred();
      this.#textBytes = 0;
      this.#isOutputFinal = select(event, ...USAGE.final).length > 0 || (output > 0 && bytes === 0);
    } else if (bytes > 0) {
      this.#textBytes += bytes;
      this.#isOutputFinal = false;
    }
  }
}

/** Returns an event with the last usage object in a fragment of JSON. */
function lastUsage(tail: string): unknown {
  const found = [...tail.matchAll(/"(usage|usageMetadata)"\s*:\s*\{/g)].at(-1);
  let end = found?.index ?? 0;
  for (let objects = 0; found && objects < USAGE_OBJECTS_MAX; objects++) {
    end = tail.indexOf("}", end) + 1;
    const event = parseJson(`{${tail.slice(found.index, end)}}`);
    if (event !== undefined || end === 0) return event;
  }
  return undefined;
}

function usageOf(endpoint: Endpoint, event: unknown): Used {
  const first = (usages: unknown[]) => usages.map((usage) => read(endpoint, usage)).find(Boolean);
  return first(fullUsages(event)) ?? { input: first(inputUsages(event))?.input };
}

/** Reads a usage object. Returns undefined if it has no count. */
function read({ kind, provider }: Endpoint, usage: unknown): Used | undefined {
  let [input, output] = [inputIn(usage), outputIn(usage)];
  const total = totalIn(usage);
  if (input === undefined && output === undefined) {
    if (total === undefined) return undefined;
    if (kind !== "generate") input = total;
  }
  // Some providers count reasoning or audio only in the total.
  if (input !== undefined && total !== undefined && total >= input)
    output = Math.max(output ?? 0, total - input);
  const free = provider.counts_cached ? 0 : (cachedIn(usage) ?? 0);
  return {
    input: input && Math.min(Math.max(input - free, 0), COUNT_MAX),
    output: output && Math.min(output, COUNT_MAX),
  };
}
