/** A copy of a response whose body is observed on its way to the application. */

import { Buffer } from "node:buffer";
import { Readable } from "node:stream";
import { type Bounds, type Observer, ReadAhead, type Source } from "./read-ahead.js";

export const BODY = {
  /** Bytes read ahead. An event stream or a billed body may be long, and has its usage at the end. */
  readAhead: { stream: 8 << 20, other: 64 << 10 },
  /** Time for which the application may leave that buffer full. */
  idleMs: 30_000,
  /** That time for a download that it has begun to read. It is bounded because a collection may never come. */
  downloadIdleMs: 600_000,
};

const dropped = new FinalizationRegistry<ReadAhead>((body) => body.drop());

/**
 * `signal` is the request's own, which also ends the part of the body that has been read ahead. `isBilled` is true
 * if the body decides a bill.
 */
export async function passThrough(
  response: Response,
  observer: Observer,
  signal: AbortSignal | undefined,
  isBilled = false,
): Promise<Response> {
  const { status, statusText, ok, url, redirected, type } = response;
  const headers = observer.filter ? withoutLength(response.headers) : response.headers;
  const original: unknown = response.body;
  const isEmpty = [101, 204, 205, 304].includes(status);
  if (isEmpty || !(original instanceof Readable || typeof response.body?.getReader === "function")) {
    await observer.onEnd("eof");
    return response;
  }

  const body = new ReadAhead(
    sourceOf(original as Readable | ReadableStream, observer),
    observer,
    boundsOf(headers, isBilled),
  );
  // The users of node-fetch expect a Node.js stream.
  const stream = original instanceof Readable ? nodeStream(body) : webStream(body, signal);
  // A registration keeps the whole request in memory until a full collection, and most bodies end without one.
  body.onFull = () => dropped.register(stream, body);
  if (stream instanceof Readable) {
    const NodeResponse = response.constructor as new (body: Readable, init: object) => Response;
    return new NodeResponse(stream, { status, statusText, headers, url, counter: Number(redirected) });
  }
  // The constructor rejects a status above 599 and cannot set the other properties.
  const result = new Response(stream, { status: Math.min(status, 599), headers });
  return withProperties(result, { status, statusText, ok, url, redirected, type });
}

/** Frees the connection of a response that the application will not see. */
export function discardBody({ body }: Response): void {
  if (body instanceof Readable) body.destroy();
  else body?.cancel().catch(() => {});
}

/** Returns a copy of a response, once its body has ended or `bytes` of it have arrived, and that start of the body. */
export async function peek(response: Response, bytes: number, signal: AbortSignal | undefined) {
  const chunks: Uint8Array[] = [];
  let left = bytes;
  let onRead = () => {};
  const read = new Promise<void>((resolve) => {
    onRead = resolve;
  });
  const onChunk = (chunk: Uint8Array) => {
    if (left > 0) chunks.push(chunk);
    left -= chunk.byteLength;
    if (left <= 0) onRead();
  };
  const copy = await passThrough(response, { onChunk, onEnd: async () => onRead(), onIdle: onRead }, signal);
  await read;
  return { response: copy, start: Buffer.concat(chunks) };
}

function withoutLength(given: Headers): Headers {
  const headers = new Headers(given);
  headers.delete("content-length");
  return headers;
}

function boundsOf(headers: Headers, isBilled: boolean): Bounds {
  const { readAhead, idleMs, downloadIdleMs } = BODY;
  return /event-?stream/i.test(headers.get("content-type") ?? "")
    ? { bytes: readAhead.stream, unreadMs: idleMs, pausedMs: idleMs }
    : { bytes: isBilled ? readAhead.stream : readAhead.other, unreadMs: idleMs, pausedMs: downloadIdleMs };
}

function sourceOf(original: Readable | ReadableStream, observer: Observer): Source {
  // Covers a failure while the buffer is full.
  const onFailure = () => void observer.onEnd("broken");
  if (original instanceof Readable) {
    const chunks = original.on("error", onFailure)[Symbol.asyncIterator]();
    return { read: () => chunks.next(), cancel: () => original.destroy() };
  }
  const reader = original.getReader();
  reader.closed.catch(onFailure);
  return reader;
}

function nodeStream(body: ReadAhead): Readable {
  return new Readable({
    read() {
      body.read().then(
        (chunk) => this.push(chunk ?? null),
        (error) => this.destroy(error),
      );
    },
    destroy(error, callback) {
      void body.cancel(error).then(() => callback(error));
    },
  });
}

function webStream(body: ReadAhead, signal: AbortSignal | undefined): ReadableStream {
  let isCancelled = false;
  return new ReadableStream({
    type: "bytes",
    async pull(controller) {
      const chunk = await body.read();
      if (isCancelled) return;
      if (chunk && signal?.aborted) {
        await body.cancel(signal.reason);
        throw signal.reason;
      }
      // A byte stream takes the chunk's buffer away, which its source may share with other data.
      if (chunk) return controller.enqueue(new Uint8Array(chunk));
      controller.close();
      controller.byobRequest?.respond(0);
    },
    cancel(reason) {
      isCancelled = true;
      return body.cancel(reason);
    },
  });
}

/** Sets read-only properties on a response and on its clones. */
function withProperties(response: Response, properties: object): Response {
  const clone = () => withProperties(Response.prototype.clone.call(response), properties);
  for (const [name, value] of Object.entries({ ...properties, clone })) {
    Object.defineProperty(response, name, { value, configurable: true, writable: name === "clone" });
  }
  return response;
}
