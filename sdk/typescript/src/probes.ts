/**
 * The probes of nodes, which no request waits for. Requests start them, so an idle client sends none.
 *
 * `/readyz` decides whether the client returns to a node. `/healthz` decides whether a node is
 * reachable at all. The timeout of an acquire cannot show that, because a slow node is silent too.
 */

import type { Nodes } from "./nodes.js";
import { now, type Signal } from "./time.js";
import type { Call, Transport } from "./transport.js";
import { outliveRequest } from "./workerd.js";

/** A health check should end between an acquire's first timeout and its fallback. */
const TIMEOUT_MS = { ready: 2000, health: 1000 };
/** The pause between two health checks of a node. After a timeout, an acquire needs a result in its window. */
const PAUSE_MS = { usual: 2000, afterTimeout: 250 };
/** The longest extension of a timeout. A measurement may include a pause of the process. */
const CONNECT_MS_MAX = 5000;

export class Probes {
  /** The end of each node's last health check. For one in flight, it is the latest possible end. */
  readonly #checkedAt = new Map<string, number>();

  constructor(
    private readonly nodes: Nodes,
    private readonly transport: Transport,
    private readonly closed: Signal,
  ) {}

  /** Starts the probes that are due after a response that names this leader. */
  afterReply(leader: string | undefined): void {
    const suspect = this.nodes.claimSuspect(leader);
    if (suspect) outliveRequest(this.#checkReady(suspect));
    if (this.nodes.claimProbe()) outliveRequest(this.#failBack());
  }

  /** Starts to check which nodes are reachable, unless that was done recently. */
  checkAll(afterTimeout = false): void {
    const due = now() - (afterTimeout ? PAUSE_MS.afterTimeout : PAUSE_MS.usual);
    for (const url of this.nodes.urls) {
      if ((this.#checkedAt.get(url) ?? -Infinity) <= due) outliveRequest(this.#checkReachable(url));
    }
  }

  /** Returns to the first URL whose node is ready. */
  async #failBack(): Promise<void> {
    for (const url of this.nodes.urls) {
      if ((await this.#checkReady(url)) === 200) return this.nodes.failBack(url);
    }
  }

  async #checkReady(url: string): Promise<number | undefined> {
    const sentAt = now();
    const status = await this.status(url, "/readyz", TIMEOUT_MS.ready);
    if (passes(status)) this.nodes.responded(url, sentAt);
    return status;
  }

  async #checkReachable(url: string): Promise<void> {
    const sentAt = now();
    this.#checkedAt.set(url, sentAt + TIMEOUT_MS.health + CONNECT_MS_MAX);
    const status = await this.status(url, "/healthz", TIMEOUT_MS.health);
    this.#checkedAt.set(url, now());
    if (passes(status)) this.nodes.reachable(url);
    else this.nodes.unreachable(url, sentAt);
  }

  /** Sends a probe on a new connection, because a node may serve its old ones and accept no more. */
  async status(url: string, path: string, limitMs: number): Promise<number | undefined> {
    const call: Call = { method: "GET", path, subject: "", headers: { connection: "close" }, pool: "probe" };
    // A new connection may be slow while pooled connections work.
    const timeoutMs = limitMs + Math.min(this.transport.connectMs.get(url) ?? 0, CONNECT_MS_MAX);
    // Only the closing of the client rejects a probe.
    const reply = await this.transport.send(url, call, timeoutMs, this.closed).catch(() => undefined);
    return reply && "status" in reply ? reply.status : undefined;
  }
}

/** A 4xx passes, because a gateway may hide the path. */
function passes(status: number | undefined): boolean {
  return status !== undefined && status < 500;
}
