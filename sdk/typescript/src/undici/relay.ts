/** Turns a dispatched request into a call of its layer, and plays the response to the request's handler. */

import { Buffer, isUtf8 } from "node:buffer";
import { buffer } from "node:stream/consumers";
import { discardBody } from "../pass-through.js";
import { isStream } from "../providers/body.js";
import { decodersOf, fetchThrough, pairsOf, recordOf } from "./send.js";
import type { Controller, Dispatcher, DispatchOptions, Handler, Limited } from "./types.js";

/** A larger body, or one of unknown size, stays a stream. */
const BUFFERED_BYTES_MAX = 32 << 20;

/** Never rejects. */
export async function relay(
  { limit }: Limited,
  dispatcher: Dispatcher,
  options: DispatchOptions,
  handler: Handler,
): Promise<void> {
  const caller = new Caller(handler);
  let response: Response | undefined;
  try {
    caller.start();
    const send = fetchThrough(dispatcher, options, caller.hasController);
    response = await limit(send, await initOf(options, caller.signal));
    await caller.writeHead(response, options.method);
    for await (const chunk of response.body ?? []) await caller.write(chunk);
    caller.end();
  } catch (error) {
    caller.abort(error);
    if (response) discardBody(response);
  }
}

/** The caller's own `fetch` follows any redirect. */
async function initOf({ method, headers: given, body }: DispatchOptions, signal: AbortSignal) {
  const headers = pairsOf(given);
  const content = body ? await restored(body as BodyInit, new Headers(headers)) : null;
  return { method, headers, body: content, signal, redirect: "manual", duplex: "half" } as RequestInit;
}

/** `fetch` has made a stream of every body. A layer reads text, and can send it twice. */
async function restored(body: BodyInit, headers: Headers): Promise<BodyInit> {
  const length = Number(headers.get("content-length") ?? Infinity);
  if (!isStream(body) || !(length <= BUFFERED_BYTES_MAX)) return body;
  const bytes = await buffer(body as AsyncIterable<Uint8Array>);
  return !headers.has("content-encoding") && isUtf8(bytes) ? bytes.toString() : (bytes as BodyInit);
}

/** The handler of a request, in either of undici's interfaces. The newer one gets this object as its controller. */
class Caller implements Controller {
  readonly hasController: boolean;
  rawHeaders: Buffer[] = [];
  paused = false;
  readonly #handler: Handler;
  readonly #abort = new AbortController();
  #hasEnded = false;
  #wake: (() => void) | undefined;

  constructor(handler: Handler) {
    this.#handler = handler;
    this.hasController = handler.onRequestStart !== undefined;
  }

  get signal(): AbortSignal {
    return this.#abort.signal;
  }

  get aborted(): boolean {
    return this.signal.aborted;
  }

  get reason(): unknown {
    return this.signal.reason;
  }

  /** Lets the caller abort from now on, and so during its wait for a lease. */
  start(): void {
    if (this.hasController) this.#handler.onRequestStart?.(this, {});
    else this.#handler.onConnect?.((reason) => this.abort(reason));
  }

  writeHead({ status, statusText, headers, body }: Response, method: string): Promise<void> {
    this.signal.throwIfAborted();
    // The layer has needed the decoded body, and the caller must not decode it again.
    const isDecoded = body !== null && method !== "HEAD" && decodersOf(headers).length > 0;
    const pairs = [...headers].filter(([name]) => !isDecoded || !/^content-(encoding|length)$/.test(name));
    this.rawHeaders = pairs.flat().map((text) => Buffer.from(text, "latin1"));
    if (this.hasController) this.#handler.onResponseStart?.(this, status, recordOf(pairs), statusText);
    else if (this.#handler.onHeaders?.(status, this.rawHeaders, () => this.resume(), statusText) === false)
      this.pause();
    return this.#resumed();
  }

  write({ buffer, byteOffset, byteLength }: Uint8Array): Promise<void> {
    this.signal.throwIfAborted();
    const chunk = Buffer.from(buffer, byteOffset, byteLength);
    if (this.hasController) this.#handler.onResponseData?.(this, chunk);
    else if (this.#handler.onData?.(chunk) === false) this.pause();
    return this.#resumed();
  }

  end(): void {
    this.signal.throwIfAborted();
    if (this.hasController) this.#handler.onResponseEnd?.(this, {});
    else this.#handler.onComplete?.([]);
    this.#hasEnded = true;
  }

  abort(reason: unknown): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.#abort.abort(reason);
    this.resume();
    if (this.hasController) this.#handler.onResponseError?.(this, this.reason);
    else this.#handler.onError?.(this.reason);
  }

  pause(): void {
    this.paused = true;
  }

  resume(): void {
    this.paused = false;
    this.#wake?.();
  }

  async #resumed(): Promise<void> {
    if (this.paused && !this.aborted) {
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    this.signal.throwIfAborted();
  }
}
