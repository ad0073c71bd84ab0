/**
 * One HTTP exchange with one node. This uses `node:http` because `fetch` has no portable way to set
 * a CA or to bound its connections.
 */

import { Buffer } from "node:buffer";
import * as http from "node:http";
import * as https from "node:https";
import { isIP } from "node:net";
import { VERSION } from "./data.generated.js";
import { watchLookup } from "./lookup.js";
import type { Settings } from "./settings.js";
import { countdown, now, onAbort, type Signal } from "./time.js";
import { isObject } from "./validate.js";
import { IS_WORKERD } from "./workerd.js";

/** Long polls per client. Further waiters poll at intervals, so they need no socket of their own. */
export const LONG_POLLS_MAX = 128;
/** Sockets per node. Each kind of request has its own pool, so new acquires delay nothing else. */
const SOCKETS_MAX = { poll: LONG_POLLS_MAX, acquire: 32, urgent: 32, cleanup: 32, probe: 32, other: 32 };
const RESPONSE_BYTES_MAX = 64 << 20;
const IDLE_MS = 30_000;
/** A timeout at a node that has responded within this time is no sign of dead sockets. */
const SILENT_MS = 1000;

const CONNECT_ERROR = /^(ECONNREFUSED|ConnectionRefused|ENOTFOUND|EAI_AGAIN|EMFILE|EADDRNOTAVAIL)$/;
const TLS_ERROR = /CERT|UNABLE_TO_VERIFY|WRONG_VERSION_NUMBER|wrong version number/;

export interface Call {
  method: string;
  path: string;
  /** The resource or lease group whose leader should get the request. */
  subject: string;
  body?: object | undefined;
  headers?: Record<string, string>;
  /** How long the server may hold the request open. It is sent as `hold_ms` if set. */
  holdMs?: number;
  /**
   * The sockets for a request that is no long poll. An `urgent` one ends a lease, or keeps a lease or a queue
   * position alive. The process may exit during a `probe`.
   */
  pool?: Exclude<keyof typeof SOCKETS_MAX, "poll"> | undefined;
  /** Runs just before the request is written, and may abort it. Returns its `RateQueue-Deadline-Ms`, if any. */
  onWrite?: (timeoutMs: number, holdMs: number) => number | undefined;
  /** True once an attempt has timed out. */
  hasTimedOut?: boolean;
  /** Set if the request can be an item of a batch. */
  batch?:
    | {
        path: string;
        /** The item's fields besides those of the body. */
        fields: Record<string, unknown>;
        /** The headers of the batch. */
        headers?: Record<string, string>;
        /** Replaces the subject. The poll of a parked waiter shares a batch with all of its Raft group. */
        group?: string;
        /** The whole item and its size, which the batcher stores for the next poll. */
        encoded?: { item: Record<string, unknown>; bytes: number };
      }
    | undefined;
}

export interface Reply {
  url: string;
  status: number;
  leader: string | undefined;
  /** The unparsed `RateLimit` header, or the field that replaces it in an item of a batch. */
  rateLimit?: string | undefined;
  /** Likewise `RateLimit-Policy`. */
  rateLimitPolicy?: string | undefined;
  /** The parsed JSON body, or undefined. */
  body: unknown;
  /** The client's time just before the request was sent. */
  sentAt: number;
}

export interface NoReply {
  /** `connect` and `tls` mean that the request certainly did not reach the node. */
  failure: "connect" | "tls" | "timeout" | "broken";
  reason: string;
  /** True if the client stopped waiting, for a response or for a connection. */
  timedOut?: boolean;
}

/** The result of a request that waited for its turn behind requests that got no response. */
export const ALL_BUSY: NoReply = {
  failure: "connect",
  reason: "all connections to it are busy",
  timedOut: true,
};

/** The sockets to one node for one kind of request. */
class Pool {
  readonly client: typeof http | typeof https;
  readonly agent: http.Agent;
  readonly host: string;
  readonly needsLookup: boolean;
  readonly port: string;
  readonly prefix: string;
  readonly waiting = new Set<() => void>();
  responses = 0;
  usedAt = now();

  constructor(
    readonly url: string,
    public free: number,
  ) {
    const { protocol, hostname, port, pathname } = new URL(url);
    this.client = protocol === "https:" ? https : http;
    this.agent = new this.client.Agent({ keepAlive: true, timeout: IDLE_MS, maxSockets: free });
    this.host = hostname.replace(/^\[(.*)\]$/, "$1");
    this.needsLookup = isIP(this.host) === 0;
    this.port = port;
    this.prefix = pathname.replace(/\/$/, "");
  }

  /** Waits for a socket. Resolves to false if no response arrives on any of them for a whole timeout. */
  wait(timeoutMs: number, signal: Signal): Promise<boolean> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const end = (hasSocket: boolean) => {
        this.waiting.delete(wake);
        cancel();
        unsubscribe();
        if (hasSocket || !signal.aborted) resolve(hasSocket);
        else reject(signal.reason);
      };
      const watch = (before: number): (() => void) =>
        countdown(timeoutMs, () => {
          if (this.responses === before) end(false);
          else cancel = watch(this.responses);
        });
      const wake = () => end(true);
      let cancel = watch(this.responses);
      const unsubscribe = onAbort(signal, () => end(false));
      this.waiting.add(wake);
    });
  }

  closeIdle(): void {
    for (const socket of Object.values(this.agent.freeSockets).flat()) socket?.destroy();
  }

  put(): void {
    const [next] = this.waiting;
    if (next) next();
    else this.free++;
  }
}

export class Transport {
  readonly #pools = new Map<string, Pool>();
  /** The time that the last connection to each URL took to open, including DNS and TLS. */
  readonly connectMs = new Map<string, number>();
  readonly #respondedAt = new Map<string, number>();

  constructor(private readonly settings: Settings) {}

  /** Returns the time of a node's last response below 500, unless that was before `since`. */
  respondedSince(url: string, since: number): number | undefined {
    const respondedAt = this.#respondedAt.get(url) ?? -Infinity;
    return respondedAt >= since ? respondedAt : undefined;
  }

  /** Sends a request. Its timeout starts when it has a socket. Rejects only with the signal's reason. */
  async send(url: string, call: Call, timeoutMs: number, signal: Signal): Promise<Reply | NoReply> {
    const pool = this.#pool(url, call);
    if (pool.free > 0) pool.free--;
    else if (!(await pool.wait(timeoutMs, signal))) return ALL_BUSY;
    try {
      return await this.#exchange(pool, call, timeoutMs, signal);
    } finally {
      pool.put();
    }
  }

  #exchange(pool: Pool, call: Call, timeoutMs: number, signal: Signal): Promise<Reply | NoReply> {
    return new Promise((resolve, reject) => {
      const deadlineMs = signal.aborted ? undefined : call.onWrite?.(timeoutMs, call.holdMs ?? 0);
      signal.throwIfAborted();
      const sentAt = now();
      // The agent's own timeout does not run while the process is frozen or the machine sleeps.
      if (sentAt - pool.usedAt > IDLE_MS) pool.closeIdle();
      pool.usedAt = sentAt;
      const request = this.#start(pool, call, deadlineMs);
      if (call.pool === "probe") request.on("socket", (socket) => socket.unref());
      if (!request.reusedSocket) this.#measureConnect(pool, request, sentAt);
      let isFinished = false;
      const finish = (result: Reply | NoReply) => {
        // Destroying the request below causes one more error.
        if (isFinished) return;
        isFinished = true;
        cancel();
        unsubscribe();
        resolve(result);
        if (!("failure" in result) || signal.aborted) return;
        request.destroy();
        if (result.timedOut && this.respondedSince(pool.url, now() - SILENT_MS)) return;
        // The node's other connections are probably dead too, and each would cost an attempt.
        for (const each of this.#pools.values()) if (each.url === pool.url) each.closeIdle();
      };
      const timer = pool.needsLookup && !request.reusedSocket ? watchLookup(request) : countdown;
      const cancel = timer(timeoutMs, () =>
        finish(
          request.socket?.connecting
            ? { failure: "connect", reason: "timed out", timedOut: true }
            : {
                failure: "timeout",
                reason: `no response within ${Math.round(timeoutMs)} ms`,
                timedOut: true,
              },
        ),
      );
      const unsubscribe = onAbort(signal, () => {
        cancel();
        reject(signal.reason);
        request.destroy();
      });

      request.on("error", (error) => finish(classify(error)));
      request.on("response", (response) => {
        const chunks: Buffer[] = [];
        let size = 0;
        response.on("data", (chunk: Buffer) => {
          chunks.push(chunk);
          size += chunk.length;
          if (size > RESPONSE_BYTES_MAX) finish({ failure: "broken", reason: "the response is too large" });
        });
        response.on("error", (error) => finish({ failure: "broken", reason: error.message }));
        response.on("end", () => {
          const leader = response.headers["ratequeue-leader"]?.toString();
          const rateLimit = response.headers.ratelimit?.toString();
          const rateLimitPolicy = response.headers["ratelimit-policy"]?.toString();
          const body = parseJson(Buffer.concat(chunks).toString());
          const status = response.statusCode ?? 0;
          pool.responses++;
          // An error without a code is a gateway's.
          if (status < 300 || (status < 500 && codeOf(body))) this.#respondedAt.set(pool.url, now());
          finish({ url: pool.url, status, leader, rateLimit, rateLimitPolicy, body, sentAt });
        });
      });
    });
  }

  close(): void {
    for (const pool of this.#pools.values()) pool.agent.destroy();
    this.#pools.clear();
  }

  #measureConnect({ client, url }: Pool, request: http.ClientRequest, began: number): void {
    request.once("socket", (socket) => {
      if (!socket.connecting) return;
      socket.once(client === https ? "secureConnect" : "connect", () =>
        this.connectMs.set(url, now() - began),
      );
    });
  }

  #start({ client, agent, host, port, prefix }: Pool, call: Call, deadlineMs?: number): http.ClientRequest {
    const key = this.settings.apiKey.value;
    const ca = this.settings.ca.value;
    const fields = call.holdMs === undefined ? call.body : { ...call.body, hold_ms: call.holdMs };
    const body = fields === undefined ? "" : JSON.stringify(fields);
    const request = client.request({
      host,
      port,
      path: prefix + call.path,
      method: call.method,
      agent,
      headers: {
        "content-type": "application/json",
        "content-length": Buffer.byteLength(body),
        "user-agent": `ratequeue-typescript/${VERSION}`,
        ...(key === undefined ? {} : { authorization: `Bearer ${key}` }),
        ...(deadlineMs === undefined ? {} : { "ratequeue-deadline-ms": Math.ceil(deadlineMs) }),
        ...call.headers,
      },
      ...(client === https && ca !== undefined ? { ca } : {}),
    });
    request.end(body);
    return request;
  }

  #pool(url: string, call: Call): Pool {
    const kind = call.holdMs ? "poll" : (call.pool ?? "other");
    const name = `${kind} ${url}`;
    const pool = this.#pools.get(name) ?? new Pool(url, IS_WORKERD ? Infinity : SOCKETS_MAX[kind]);
    this.#pools.set(name, pool);
    return pool;
  }
}

function classify(error: NodeJS.ErrnoException): NoReply {
  const code = error.code ?? "";
  const reason = error.message.trim() || code;
  if (error.syscall === "connect" || CONNECT_ERROR.test(code)) return { failure: "connect", reason };
  return { failure: TLS_ERROR.test(`${code} ${reason}`) ? "tls" : "broken", reason };
}

/** Returns the error code in the body of a node's response. */
export function codeOf(body: unknown): string | undefined {
  return isObject(body) && typeof body.code === "string" ? body.code : undefined;
}

export function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
