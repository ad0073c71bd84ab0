/** A copy of a response whose body is observed on its way to the application. */

import { Readable } from "node:stream";
import type { ReadableStream as NodeWebStream } from "node:stream/web";
import type { Ending } from "./providers/attempt.js";
import { after } from "./time.js";

export const BODY = {
  /** Bytes read ahead, so that a body that the application ignores or leaves still ends. A stream may be long. */
  readAhead: { stream: 8 << 20, other: 64 << 10 },
  /** Time for which the application may leave that buffer full. */
  idleMs: 30_000,
};

export interface Observer {
  onChunk(chunk: Uint8Array): void;
  /** The application sees the end only after this has settled. It may be called again. */
  onEnd(ending: Ending): Promise<void>;
  /** The application has stopped reading. It may still continue. */
  onIdle(): void;
}

interface Source {
  read(): Promise<{ done?: boolean | undefined; value?: Uint8Array | undefined }>;
  cancel(reason: unknown): unknown;
}

export async function passThrough(response: Response, observer: Observer): Promise<Response> {
  const { status, statusText, headers, ok, url, redirected, type } = response;
  const original: unknown = response.body;
  const isEmpty = [101, 204, 205, 304].includes(status);
  const isStream = /event-?stream/i.test(headers.get("content-type") ?? "");
  const readAhead = BODY.readAhead[isStream ? "stream" : "other"];
  // Covers a failure while the application is not reading.
  const onFailure = () => void observer.onEnd("broken");

  if (!isEmpty && original instanceof Readable) {
    // The response is of node-fetch, whose users expect a Node.js stream.
    const chunks = original.on("error", onFailure)[Symbol.asyncIterator]();
    const source = { read: () => chunks.next(), cancel: () => original.destroy() };
    const body = Readable.fromWeb(observed(source, observer, readAhead) as NodeWebStream);
    const NodeResponse = response.constructor as new (body: Readable, init: object) => Response;
    return new NodeResponse(body, { status, statusText, headers, url, counter: Number(redirected) });
  }
  if (isEmpty || typeof response.body?.getReader !== "function") {
    await observer.onEnd("eof");
    return response;
  }

  const reader = response.body.getReader();
  reader.closed.catch(onFailure);
  // The constructor rejects a status above 599 and cannot set the other properties.
  const result = new Response(observed(reader, observer, readAhead), {
    status: Math.min(status, 599),
    headers,
  });
  for (const [name, value] of Object.entries({ status, statusText, ok, url, redirected, type })) {
    Object.defineProperty(result, name, { value });
  }
  return result;
}

function observed(
  source: Source,
  { onChunk, onEnd, onIdle }: Observer,
  readAhead: number,
): ReadableStream<Uint8Array> {
  let stopTimer = () => {};
  let isCancelled = false;
  return new ReadableStream<Uint8Array>(
    {
      async pull(controller) {
        stopTimer();
        const { done, value } = await source.read().catch(async (error) => {
          await onEnd("broken");
          throw error;
        });
        if (done || !value) {
          await onEnd("eof");
          if (!isCancelled) controller.close();
          return;
        }
        onChunk(value);
        controller.enqueue(value);
        if (Number(controller.desiredSize) <= 0) stopTimer = after(BODY.idleMs, onIdle, true);
      },
      async cancel(reason) {
        isCancelled = true;
        stopTimer();
        await Promise.all([onEnd("closed"), source.cancel(reason)]);
      },
    },
    { highWaterMark: readAhead, size: (chunk) => chunk?.byteLength ?? 0 },
  );
}
