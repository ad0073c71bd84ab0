/**
 * One HTTP exchange with one node. This uses `node:http` because `fetch` has no portable way to set
 * a CA or to bound its connections. On Node.js, a connection's later requests bypass `node:http`,
 * unless the program hooks it: see `connection.ts` and `hooks.ts`.
 */

import { Buffer } from "node:buffer";
import * as http from "node:http";
import * as https from "node:https";
import { isIP } from "node:net";
import { IDLE_MS, RESPONSE_BYTES_MAX } from "./connection.js";
import { Connections } from "./connections.js";
import { mayBypass } from "./hooks.js";
import { formatRequest, type Head, headersOf, type Request } from "./http1.js";
import { watchLookup } from "./lookup.js";
import type { Nodes } from "./nodes.js";
import type { Settings } from "./settings.js";
import { countdown, now, onAbort, type Signal } from "./time.js";
import { IS_WORKERD } from "./workerd.js";

/** Long polls per client. Further waiters poll at intervals, so they need no socket of their own. */
export const LONG_POLLS_MAX = 128;
/** Sockets per node. Urgent requests and probes have their own pools, so new acquires cannot delay them. */
const SOCKETS_MAX = { poll: LONG_POLLS_MAX, urgent: 32, other: 32, probe: 32 };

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
  /** True if the request ends a lease, or keeps a lease or a queue position alive. */
  isUrgent?: boolean | undefined;
  /** True for a probe, during which the process may exit. */
  isProbe?: boolean;
  /** True if the request fails unsent once it has waited a whole timeout for a socket to an overloaded node. */
  failsFast?: boolean;
  /** Set if the request can be an item of a batch. */
  batch?:
    | {
        path: string;
        /** The item's fields besides those of the body. */
        fields: Record<string, unknown>;
        /** The Raft group of a parked waiter. Its poll shares a batch with those of other resources. */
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
  /** The parsed JSON body, or undefined. */
  body: unknown;
  /** The client's time just before the request was sent. */
  sentAt: number;
}

export interface NoReply {
  /** `connect` and `tls` mean that the request certainly did not reach the node. */
  failure: "connect" | "tls" | "timeout" | "broken";
  reason: string;
}

/** The result of a request that waited for its turn behind requests that got no response. */
export const ALL_BUSY: NoReply = { failure: "connect", reason: "all connections to it are busy" };

/** The sockets to one node for one kind of request. */
class Pool {
  readonly client: typeof http | typeof https;
  readonly agent: http.Agent;
  /** The `Host` header. */
  readonly authority: string;
  readonly host: string;
  readonly needsLookup: boolean;
  readonly port: string;
  readonly prefix: string;
  readonly waiting = new Set<() => void>();
  readonly connections = new Connections();
  responses = 0;
  usedAt = now();

  constructor(
    readonly url: string,
    public free: number,
  ) {
    const { protocol, host, hostname, port, pathname } = new URL(url);
    this.authority = host;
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
    this.connections.closeIdle();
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

  constructor(
    private readonly settings: Settings,
    private readonly nodes: Nodes,
  ) {}

  /** Sends a request. Its timeout starts when it has a socket. Rejects only with the signal's reason. */
  async send(url: string, call: Call, timeoutMs: number, signal: Signal): Promise<Reply | NoReply> {
    const pool = this.#pool(url, call);
    const since = pool.free > 0 ? undefined : now();
    if (since === undefined) pool.free--;
    else if (!(await pool.wait(timeoutMs, signal))) return ALL_BUSY;
    try {
      // Otherwise the backlog of a surge would outlast it.
      const isStale = since !== undefined && call.failsFast && now() - since > timeoutMs;
      if (isStale && this.nodes.overload.applies(url)) return ALL_BUSY;
      return await this.#exchange(pool, call, timeoutMs, signal);
    } finally {
      pool.put();
    }
  }

  #exchange(pool: Pool, call: Call, timeoutMs: number, signal: Signal): Promise<Reply | NoReply> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const sentAt = now();
      // The agent's own timeout does not run while the process is frozen or the machine sleeps.
      if (sentAt - pool.usedAt > IDLE_MS) pool.closeIdle();
      pool.usedAt = sentAt;
      const ca = this.settings.ca.value;
      const message = this.#message(pool, call);
      const { connections } = pool;
      // A probe must not keep the process alive, which a request on an adopted connection does.
      const text =
        !call.isProbe && mayBypass(pool.agent) ? formatRequest(message, pool.authority) : undefined;
      // The agent bounds only its own sockets.
      if (text === undefined) connections.closeIdle();
      const connection = connections.take(ca);
      let request: http.ClientRequest | undefined;

      const stop = () => {
        connection?.abort();
        request?.destroy();
      };
      const finish = (result: Reply | NoReply) => {
        cancel();
        unsubscribe();
        resolve(result);
        if (!("failure" in result) || signal.aborted) return;
        stop();
        if (this.nodes.isSlow(pool.url)) return;
        // The node's other connections are probably dead too, and each would cost an attempt.
        for (const each of this.#pools.values()) if (each.url === pool.url) each.closeIdle();
      };
      const respond = ({ status, leader, rateLimit }: Fields, body: string) => {
        pool.responses++;
        finish({ url: pool.url, status, leader, rateLimit, body: parseJson(body), sentAt });
      };
      const read = (sent: http.ClientRequest) => {
        request = sent;
        readResponse(sent, finish, (response, body) => {
          const own = connection ?? (text === undefined ? undefined : connections.adopt(sent, response, ca));
          if (own && sent.shouldKeepAlive) connections.put(own, response.headers["keep-alive"]?.toString());
          else own?.abort();
          respond(fieldsOf(response), body);
        });
      };

      let timer = countdown;
      if (connection && text) {
        const onResponse = (head: Head, body: string) => {
          if (head.isLast) connection.destroy();
          else connections.put(connection, head.keepAlive);
          respond(head, body);
        };
        connection.send(text, { onResponse, onReplay: read });
      } else {
        const sent = this.#start(pool, message, ca);
        if (call.isProbe) sent.on("socket", (socket) => socket.unref());
        if (!sent.reusedSocket) this.#measureConnect(pool, sent, sentAt);
        if (!sent.reusedSocket && pool.needsLookup) timer = watchLookup(sent);
        read(sent);
      }
      const cancel = timer(timeoutMs, () =>
        finish(
          request?.socket?.connecting
            ? { failure: "connect", reason: "timed out" }
            : { failure: "timeout", reason: `no response within ${Math.round(timeoutMs)} ms` },
        ),
      );
      const unsubscribe = onAbort(signal, () => {
        cancel();
        reject(signal.reason);
        stop();
      });
    });
  }

  close(): void {
    for (const pool of this.#pools.values()) {
      pool.agent.destroy();
      pool.connections.close();
    }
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

  #message({ prefix }: Pool, call: Call): Request {
    const key = this.settings.apiKey.value;
    const fields = call.holdMs === undefined ? call.body : { ...call.body, hold_ms: call.holdMs };
    const body = fields === undefined ? "" : JSON.stringify(fields);
    return { method: call.method, path: prefix + call.path, key, headers: call.headers, body };
  }

  #start({ client, agent, host, port }: Pool, message: Request, ca: string | undefined): http.ClientRequest {
    const { method, path, body } = message;
    const options = { host, port, path, method, agent, headers: headersOf(message) };
    const request = client.request(client === https && ca !== undefined ? { ...options, ca } : options);
    request.end(body);
    return request;
  }

  #pool(url: string, call: Call): Pool {
    const kind = call.holdMs ? "poll" : call.isUrgent ? "urgent" : call.isProbe ? "probe" : "other";
    const name = `${kind} ${url}`;
    const pool = this.#pools.get(name) ?? new Pool(url, IS_WORKERD ? Infinity : SOCKETS_MAX[kind]);
    this.#pools.set(name, pool);
    return pool;
  }
}

type Fields = Pick<Reply, "status" | "leader" | "rateLimit">;

function fieldsOf({ statusCode = 0, headers }: http.IncomingMessage): Fields {
  const leader = headers["ratequeue-leader"]?.toString();
  return { status: statusCode, leader, rateLimit: headers.ratelimit?.toString() };
}

function readResponse(
  request: http.ClientRequest,
  onFailure: (failure: NoReply) => void,
  onEnd: (response: http.IncomingMessage, body: string) => void,
): void {
  request.on("error", (error) => onFailure(classify(error)));
  request.on("response", (response) => {
    const chunks: Buffer[] = [];
    let size = 0;
    response.on("data", (chunk: Buffer) => {
      chunks.push(chunk);
      size += chunk.length;
      if (size > RESPONSE_BYTES_MAX) onFailure({ failure: "broken", reason: "the response is too large" });
    });
    response.on("error", (error) => onFailure({ failure: "broken", reason: error.message }));
    response.on("end", () => onEnd(response, Buffer.concat(chunks).toString()));
  });
}

function classify(error: NodeJS.ErrnoException): NoReply {
  const code = error.code ?? "";
  const reason = error.message.trim() || code;
  if (error.syscall === "connect" || CONNECT_ERROR.test(code)) return { failure: "connect", reason };
  return { failure: TLS_ERROR.test(`${code} ${reason}`) ? "tls" : "broken", reason };
}

export function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
