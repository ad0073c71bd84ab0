/**
 * A kept-alive connection that carries one request at a time, without the cost of `node:http`.
 *
 * `node:http` opens it and sends its first request, so lookups, TLS and their errors are not handled
 * here. Neither is an unusual response or a failure: the bytes so far and all that follows are replayed
 * to `node:http`, which treats them as it would have on its own connection.
 */

import { Buffer } from "node:buffer";
import * as http from "node:http";
import type { Socket } from "node:net";
import { Duplex } from "node:stream";
import { type Head, parseHead } from "./http1.js";

export const RESPONSE_BYTES_MAX = 64 << 20;
export const IDLE_MS = 30_000;
/** A connection is closed this long before the end of the idle time that its server has announced. */
const IDLE_MARGIN_MS = 1000;
/** The default of `http.Agent`. */
const TCP_KEEPALIVE_MS = 1000;

/** The sender of a request. At most one of its functions is called. */
export interface Receiver {
  onResponse(head: Head, body: string): void;
  /** Takes a request that sends nothing, and gets the response or the error. */
  onReplay(request: http.ClientRequest): void;
}

export class Connection {
  /** Set while this class reads a response. */
  #receiver: Receiver | undefined;
  /** Set while `node:http` reads a response. */
  #replay: Duplex | undefined;
  #head: Head | undefined;
  #chunks: Buffer[] = [];
  #size = 0;
  #idleMs = 0;
  /** `http.request` as it was at the start of the exchange, before any later patch. */
  #request = http.request;

  /** Takes the socket from its agent, at the end of a response. */
  constructor(
    private readonly socket: Socket,
    /** The CAs with which the server was verified. */
    readonly ca: string | undefined,
    onClose: () => void,
  ) {
    socket.emit("agentRemove");
    // Otherwise the socket would keep its first request and response in memory.
    Reflect.set(socket, "_httpMessage", null);
    socket.setKeepAlive(true, TCP_KEEPALIVE_MS);
    socket.on("data", (chunk: Buffer) => this.#read(chunk));
    socket.on("end", () => (this.#isIdle ? this.destroy() : this.#handOver().push(null)));
    socket.on("error", (error) => this.#isIdle || this.#handOver().destroy(error));
    socket.on("timeout", () => this.#isIdle && this.destroy());
    socket.on("close", () => {
      if (!this.#isIdle) this.#handOver().push(null);
      onClose();
    });
  }

  get isOpen(): boolean {
    return this.socket.writable && !this.socket.readableEnded;
  }

  get #isIdle(): boolean {
    return !this.#receiver && !this.#replay;
  }

  send(request: string, receiver: Receiver): void {
    this.#receiver = receiver;
    this.#request = http.request;
    this.socket.write(request);
    this.socket.ref();
  }

  /** Ends an exchange. Returns true if the connection is now idle, and false if it is closed. */
  keep(keepAlive: string | undefined): boolean {
    const { socket } = this;
    const seconds = keepAlive && /^timeout=(\d+)/.exec(keepAlive)?.[1];
    const idleMs = seconds ? Math.min(Number(seconds) * 1000 - IDLE_MARGIN_MS, IDLE_MS) : IDLE_MS;
    this.#replay = undefined;
    // A server that responds before it has the whole request may never read the rest.
    if (idleMs <= 0 || !this.isOpen || socket.writableLength > 0) {
      this.destroy();
      return false;
    }
    if (idleMs !== this.#idleMs) socket.setTimeout(idleMs);
    this.#idleMs = idleMs;
    socket.unref();
    return true;
  }

  /** Closes the connection. A request in flight fails as if the server had closed it. */
  destroy(): void {
    this.socket.destroy();
  }

  /** Closes the connection, without a result for the request in flight. */
  abort(): void {
    this.#reset();
    this.destroy();
  }

  #read(chunk: Buffer): void {
    const receiver = this.#receiver;
    if (!receiver) {
      if (this.#replay) this.#replay.push(chunk);
      else this.destroy();
      return;
    }
    this.#chunks.push(chunk);
    this.#size += chunk.length;
    this.#head ??= parseHead(chunk, http.maxHeaderSize);
    const head = this.#head;
    if (!head || head.bodyEnd > RESPONSE_BYTES_MAX || this.#size > head.bodyEnd) this.#handOver();
    else if (this.#size === head.bodyEnd) {
      const bytes = this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks);
      this.#reset();
      receiver.onResponse(head, bytes.toString("utf8", head.bodyStart));
    }
  }

  /** Leaves the rest of the exchange to `node:http`, and returns the stream that it reads. */
  #handOver(): Duplex {
    if (this.#replay) return this.#replay;
    const receiver = this.#receiver;
    const replay: Duplex = new Duplex({
      read() {},
      write: (_chunk, _encoding, done) => done(),
      destroy: (error, done) => {
        if (this.#replay === replay) this.destroy();
        done(error);
      },
    });
    for (const chunk of this.#chunks) replay.push(chunk);
    this.#reset();
    this.#replay = replay;
    const options = { createConnection: () => replay as Socket, headers: { connection: "keep-alive" } };
    receiver?.onReplay(this.#request(options).end());
    return replay;
  }

  #reset(): void {
    this.#receiver = undefined;
    this.#head = undefined;
    this.#chunks = [];
    this.#size = 0;
  }
}
