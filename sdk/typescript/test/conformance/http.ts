/** Requests through the global `fetch` or `node-fetch`. */

import { Readable } from "node:stream";
import type { Fetch } from "../../src/index.js";

export interface HttpRequest {
  url: string;
  method: string;
  headers: Record<string, string>;
  text?: string | null;
  base64?: string;
  streamed: boolean;
}

export async function library(name: string): Promise<Fetch> {
  if (name === "fetch") return (...args) => fetch(...args);
  return (await import("node-fetch")).default as unknown as Fetch;
}

export async function send(
  fetch: Fetch,
  request: HttpRequest,
  abort: AbortController,
): Promise<OpenResponse> {
  const { url, method, headers, text, base64, streamed } = request;
  const content = base64 === undefined ? text : Buffer.from(base64, "base64");
  const body = content && streamed ? Readable.from([Buffer.from(content)]) : content;
  const init = { method, headers, body, signal: abort.signal, duplex: "half" } as RequestInit;
  return new OpenResponse(await fetch(url, init), abort);
}

export class OpenResponse {
  #chunks: AsyncIterator<Uint8Array> | undefined;

  constructor(
    private readonly response: Response,
    readonly abort: AbortController,
  ) {}

  get head(): object {
    return { status: this.response.status, headers: Object.fromEntries(this.response.headers) };
  }

  /** Reads the rest of the body, or its chunks until they contain some text. */
  async read(until: string | null): Promise<Buffer> {
    const { response } = this;
    if (!response.body || (!until && !this.#chunks)) return Buffer.from(await response.arrayBuffer());
    this.#chunks ??= response.body[Symbol.asyncIterator]();
    let body = Buffer.alloc(0);
    while (!until || !body.includes(until)) {
      const next = await this.#chunks.next();
      if (next.done) break;
      body = Buffer.concat([body, next.value]);
    }
    return body;
  }

  async close(): Promise<void> {
    const stream: unknown = this.response.body;
    if (this.#chunks) await this.#chunks.return?.();
    else if (stream instanceof Readable) stream.destroy();
    else if (!this.response.bodyUsed) await this.response.body?.cancel();
  }
}
