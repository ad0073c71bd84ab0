/**
 * One HTTP exchange with one node. This uses `node:http` because `fetch` has no portable way to set
 * a CA or to bound its connections.
 */

import { Buffer } from "node:buffer";
import * as http from "node:http";
import * as https from "node:https";
import { VERSION } from "./data.generated.js";
import type { Settings } from "./settings.js";
import { after, now, onAbort } from "./time.js";

/** Long polls per client. Further waiters poll at intervals, so they need no socket of their own. */
export const LONG_POLLS_MAX = 128;
/** Sockets per node. Heartbeats and releases have their own pool, so acquires cannot delay them. */
const SOCKETS_MAX = { poll: LONG_POLLS_MAX, lease: 32, other: 32 };
const RESPONSE_BYTES_MAX = 64 << 20;
const IDLE_MS = 30_000;

const LEASE_PATH = /^\/v1\/(leases\/|release:batch)/;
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
}

export interface Reply {
  url: string;
  status: number;
  leader: string | undefined;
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

export class Transport {
  readonly #agents = new Map<string, http.Agent>();

  constructor(private readonly settings: Settings) {}

  /** Sends a request. Rejects only with the signal's reason. */
  send(url: string, call: Call, timeoutMs: number, signal?: AbortSignal): Promise<Reply | NoReply> {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const sentAt = now();
      const request = this.#start(url, call);
      const finish = (result: Reply | NoReply) => {
        cancel();
        unsubscribe();
        resolve(result);
        if ("failure" in result) request.destroy();
      };
      const cancel = after(timeoutMs, () =>
        finish(
          request.socket?.connecting
            ? { failure: "connect", reason: "timed out" }
            : { failure: "timeout", reason: `no response within ${Math.round(timeoutMs)} ms` },
        ),
      );
      const unsubscribe = onAbort(signal, () => {
        cancel();
        reject(signal?.reason);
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
          const body = parseJson(Buffer.concat(chunks).toString());
          finish({ url, status: response.statusCode ?? 0, leader, body, sentAt });
        });
      });
    });
  }

  close(): void {
    for (const agent of this.#agents.values()) agent.destroy();
    this.#agents.clear();
  }

  #start(url: string, call: Call): http.ClientRequest {
    const key = this.settings.apiKey.value;
    const ca = this.settings.ca.value;
    const fields = call.holdMs === undefined ? call.body : { ...call.body, hold_ms: call.holdMs };
    const body = fields === undefined ? "" : JSON.stringify(fields);
    const secure = url.startsWith("https:");
    const request = (secure ? https : http).request(url + call.path, {
      method: call.method,
      agent: this.#agent(secure, call),
      headers: {
        "content-type": "application/json",
        "content-length": Buffer.byteLength(body),
        "user-agent": `ratequeue-typescript/${VERSION}`,
        ...(key === undefined ? {} : { authorization: `Bearer ${key}` }),
        ...call.headers,
      },
      ...(secure && ca !== undefined ? { ca } : {}),
    });
    request.end(body);
    return request;
  }

  #agent(secure: boolean, call: Call): http.Agent {
    const pool = call.holdMs ? "poll" : LEASE_PATH.test(call.path) ? "lease" : "other";
    const name = `${secure} ${pool}`;
    const options = { keepAlive: true, timeout: IDLE_MS, maxSockets: SOCKETS_MAX[pool] };
    const agent = this.#agents.get(name) ?? new (secure ? https : http).Agent(options);
    this.#agents.set(name, agent);
    return agent;
  }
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
