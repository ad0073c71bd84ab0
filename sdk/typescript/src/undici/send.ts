/**
 * A `fetch` that sends one request through the dispatcher that its caller chose.
 *
 * The global `fetch` would add headers, drop the dispatcher's options, and run other libraries' wrappers again.
 */

import { Buffer } from "node:buffer";
import { pipeline, Readable, type Transform } from "node:stream";
import * as zlib from "node:zlib";
import type { Fetch } from "../fetch.js";
import { onAbort } from "../time.js";
import type { Controller, Dispatcher, DispatchOptions, Handler, ParsedHeaders } from "./types.js";

const WITHOUT_BODY = [204, 205, 304];
const CODINGS_MAX = 5;

/** Like `fetch`, these accept a body whose trailer is missing. */
const unzip = () => zlib.createUnzip({ finishFlush: zlib.constants.Z_SYNC_FLUSH });
const DECODERS = new Map<string, (() => Transform) | undefined>([
  ["gzip", unzip],
  ["x-gzip", unzip],
  ["deflate", unzip],
  ["br", () => zlib.createBrotliDecompress({ finishFlush: zlib.constants.BROTLI_OPERATION_FLUSH })],
  // Node.js has zstd from 22.15.
  ["zstd", Reflect.get(zlib, "createZstdDecompress")],
]);

/** `hasController` selects the handler interface that the dispatcher's own caller has used. */
export function fetchThrough(
  dispatcher: Dispatcher,
  options: DispatchOptions,
  hasController: boolean,
): Fetch {
  return (_, { headers, body, signal } = {}) =>
    new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const download = new Download(options.method, resolve);
      const unsubscribe = onAbort(signal ?? undefined, () => download.fail(signal?.reason));
      download.body.on("error", reject).once("close", unsubscribe);
      const sent = { ...options, headers: recordOf(pairsOf(headers)), body };
      dispatcher.dispatch(sent, hasController ? withController(download) : withCallbacks(download));
    });
}

/** Returns the decoders of a response in the order of their use, or none if a coding is unknown. */
export function decodersOf(headers: Headers): (() => Transform)[] {
  const codings = headers.get("content-encoding")?.toLowerCase().split(",").reverse() ?? [];
  const decoders = codings.flatMap((name) => DECODERS.get(name.trim()) ?? []);
  return decoders.length === codings.length && decoders.length <= CODINGS_MAX ? decoders : [];
}

/** Lists headers that have any of undici's forms, in their order and spelling. */
export function pairsOf(headers: object | null | undefined): [string, string][] {
  const text = (value: unknown) => (value instanceof Buffer ? value.toString("latin1") : String(value ?? ""));
  let entries: unknown[][];
  if (Array.isArray(headers) && !Array.isArray(headers[0]))
    entries = headers.flatMap((name, at) => (at % 2 ? [] : [[name, headers[at + 1]]]));
  else if (headers && Symbol.iterator in headers) entries = [...(headers as Iterable<unknown[]>)];
  else entries = Object.entries(headers ?? {});
  return entries.flatMap(([name, values]) =>
    values === undefined ? [] : [values].flat().map((value): [string, string] => [text(name), text(value)]),
  );
}

/** Groups the values of a repeated header. */
export function recordOf(pairs: [string, string][]): ParsedHeaders {
  const headers = new Map<string, string | string[]>();
  for (const [name, value] of pairs) {
    const earlier = headers.get(name);
    headers.set(name, earlier === undefined ? value : [earlier, value].flat());
  }
  return Object.fromEntries(headers);
}

/** Receives one response. Destroying its body before the end aborts the request. */
class Download {
  readonly body = new Readable({
    read: () => this.#resume?.(),
    destroy: (error, done) => {
      if (!this.#isOver) this.#abort?.(error ?? new DOMException("The body was cancelled.", "AbortError"));
      done(error);
    },
  });
  #abort: Controller["abort"] | undefined;
  #resume: (() => void) | undefined;
  #isOver = false;

  constructor(
    private readonly method: string,
    private readonly resolve: (response: Response) => void,
  ) {}

  connect(abort: Controller["abort"]): void {
    if (this.body.destroyed) abort(this.body.errored);
    else this.#abort = abort;
  }

  begin(status: number, statusText: string, given: object, resume: () => void): void {
    if (status < 200) return;
    this.#resume = resume;
    const headers = new Headers(pairsOf(given));
    const hasBody = this.method !== "HEAD" && !WITHOUT_BODY.includes(status);
    if (!hasBody) this.body.resume();
    // The constructor rejects some statuses and texts that a server can send.
    const response = new Response(hasBody ? this.#decoded(headers) : null, {
      status: Math.min(status, 599),
      headers,
    });
    this.resolve(
      Object.defineProperties(response, { status: { value: status }, statusText: { value: statusText } }),
    );
  }

  end(): void {
    this.#isOver = true;
    this.body.push(null);
  }

  /** `isOver` is true if the dispatcher itself has ended the request. */
  fail(error: unknown, isOver = false): void {
    this.#isOver ||= isOver;
    this.body.destroy(error as Error);
  }

  #decoded(headers: Headers): ReadableStream<Uint8Array> {
    // The last stream gets any error of the pipeline.
    const last = decodersOf(headers).reduce<Readable>(
      (from, to) => pipeline(from, to(), () => {}),
      this.body,
    );
    const chunks = last[Symbol.asyncIterator]();
    return new ReadableStream({
      async pull(controller) {
        const { done, value } = await chunks.next();
        if (done) controller.close();
        else controller.enqueue(value);
      },
      cancel: () => void last.destroy(),
    });
  }
}

function withCallbacks(download: Download): Handler {
  return {
    onConnect: (abort) => download.connect(abort),
    onHeaders(status, headers, resume, statusText) {
      download.begin(status, statusText, headers, resume);
      return true;
    },
    onData: (chunk) => download.body.push(chunk),
    onComplete: () => download.end(),
    onError: (error) => download.fail(error, true),
  };
}

function withController(download: Download): Handler {
  return {
    onRequestStart: (controller) => download.connect((reason) => controller.abort(reason)),
    onResponseStart: (controller, status, headers, statusText) =>
      download.begin(status, statusText, headers, () => controller.resume()),
    onResponseData(controller, chunk) {
      if (!download.body.push(chunk)) controller.pause();
    },
    onResponseEnd: () => download.end(),
    onResponseError: (_, error) => download.fail(error, true),
  };
}
