/**
 * Requests that survive the loss of a node, by the rules in `sdk/conformance`.
 *
 * A request keeps one idempotency key. After a connection failure, a 5xx or `too-many-requests` it
 * goes to the next node, with exponential backoff and jitter. Once one attempt may have taken
 * effect, the whole request may have. `window.ts` decides when the retries end.
 */

import { randomUUID } from "node:crypto";
import { Batcher } from "./batch.js";
import type { Cutoff } from "./cutoff.js";
import { messageOf, type RateQueueError, Unavailable } from "./errors.js";
import { Nodes } from "./nodes.js";
import { respondWhileOff } from "./off.js";
import { Outages } from "./outages.js";
import { Placements } from "./placements.js";
import { Probes } from "./probes.js";
import { Recent } from "./recent.js";
import { errorOf, OVERLOADED, retryAfterOf } from "./replies.js";
import type { Settings } from "./settings.js";
import { Cancellation, now, type Signal, sleep } from "./time.js";
import { type Call, codeOf, type NoReply, type Reply, Transport } from "./transport.js";
import { checkResource, isObject } from "./validate.js";
import { PROBE_MS, RetryWindow } from "./window.js";
import { outliveRequest } from "./workerd.js";

const BACKOFF_MS = { min: 20, max: 1000 };
/** Bounds of one attempt, beyond its long poll. It gets `fair` unless less time is left. */
export const ATTEMPT_MS = { min: 50, fair: 200, last: 1000, max: 4000 };
/** The largest random addition to a node's `retry_after_ms`, as a fraction of it. */
const JITTER = 0.25;
/** A queued acquire obeys the delay of an overloaded node for this long. A longer silence could cost it its position. */
const QUEUED_DELAY_MAX_MS = 1000;
/** A cancelled attempt that was overdue by this much counts against a node that was silent meanwhile. */
const HUNG_MS = 500;
/** Warnings that are remembered. Further ones keep an interval, because each tenant may have its own. */
const WARNED_MAX = 1024;
const WARNING_INTERVAL_MS = 1000;

export const RELEASE_BATCH = "/v1/release:batch";

/** A request on its way to one node. */
export interface Attempt {
  url: string;
  sentAt: number;
  timeoutMs: number;
  key: string | undefined;
  ca: string | undefined;
  /** Rejects only with the signal's reason, or because the client is off. */
  result: Promise<Reply | NoReply>;
}

export interface RetryOptions {
  /** Set for an acquire, which is rejected instead of failing while the nodes work. */
  acquire?: {
    timeoutMs: number;
    cutoff: Cutoff;
    /** The end of its retries at nodes that work. */
    until: number;
    /** Makes a failed attempt start a check of all nodes, which the outage mode needs. */
    hasFallback: boolean;
    isQueued: boolean;
  };
  /** The first attempt, if the caller has made it with `start`. */
  first?: Attempt | undefined;
  /** Time for all attempts, not counting the long poll. Default: the client's retry timeout. */
  budgetMs?: number;
  /** Absolute deadline. */
  until?: number;
  /** One attempt gets at most this fraction of the remaining time, so that other nodes get a turn. */
  share?: number;
  signal?: Signal | undefined;
  /** Lets the process exit between attempts. */
  detached?: boolean;
  /** Called after each attempt that is retryable. */
  onFailure?: (error: Unavailable) => void;
}

/** A long poll was interrupted. Load balancers do that, so it does not count against the node. */
export class PollInterrupted extends Error {
  constructor(
    readonly url: string,
    readonly afterMs: number,
  ) {
    super(`The long poll to ${url} was interrupted`);
  }
}

export class Cluster {
  readonly nodes: Nodes;
  readonly probes: Probes;
  readonly outages: Outages;
  readonly placements = new Placements();
  /** Aborted, and replaced, by each `too-many-requests`. */
  nextOverload = new Cancellation();
  readonly closed = new Cancellation();
  readonly #transport: Transport;
  readonly #batcher: Batcher;
  readonly #warned = new Recent<true>(WARNED_MAX);
  #warnedAt = -Infinity;
  readonly #tasks = new Set<Promise<unknown>>();

  constructor(readonly settings: Settings) {
    this.nodes = new Nodes(settings.urls);
    this.#transport = new Transport(settings);
    this.probes = new Probes(this.nodes, this.#transport, this.closed);
    this.outages = new Outages(this.nodes);
    this.#batcher = new Batcher(this.#transport, this.closed);
  }

  /**
   * Returns the first successful response. Throws the server's error, `PollInterrupted`, `Unavailable`, or
   * the rejection of an acquire.
   */
  async call(call: Call, options: RetryOptions = {}): Promise<Reply> {
    const { budgetMs = this.settings.retryTimeoutMs, until = Infinity, share, acquire } = options;
    const signal = options.signal ?? this.closed;
    const failures = new Failures(this.nodes.urls);
    let { first } = options;
    const start = (first?.sentAt ?? now()) + (call.holdMs ?? 0);
    const window = new RetryWindow(start, budgetMs, until, acquire?.until);
    // A node that responds after a timeout is slow, not hung. Attempts are then prolonged.
    const timedOutAt = new Map<string, number>();

    for (let leftMs = budgetMs; ; first = undefined) {
      const holdMs = call.holdMs ?? 0;
      const isProlonged = [...timedOutAt].some(([url, at]) => this.#transport.respondedSince(url, at));
      const allowed = isProlonged ? ATTEMPT_MS.max : attemptMs(leftMs, share);
      // A rushed last attempt could time out and turn a certain "no effect" into an unknown outcome.
      const isRushed = allowed <= ATTEMPT_MS.fair && failures.wereRejections;
      const limit = holdMs + (isRushed ? ATTEMPT_MS.last : allowed);
      const attempt = first ?? this.start(call, Math.min(limit, window.limitMs), signal);
      const { url, sentAt, timeoutMs } = attempt;
      const reply = await this.#complete(attempt, call, signal);
      if ("status" in reply) this.recordReply(call, reply);
      if ("status" in reply && reply.status < 300) return reply;

      const error = retryable(attempt, reply, holdMs);
      const timedOut = "failure" in reply && reply.timedOut === true;
      this.nodes.skip(call.subject, url, failures.untried);
      if ("failure" in reply) this.nodes.silent(url);
      if (acquire?.hasFallback && error.code === undefined) this.probes.checkAll(timedOut);
      // The lease may be granted by now, which the next node reports at once without a long poll.
      if (holdMs && now() - sentAt >= holdMs) call = { ...call, holdMs: 0 };
      if (timedOut) call = { ...call, hasTimedOut: true };

      const rushed = timedOut && timeoutMs <= holdMs + ATTEMPT_MS.fair;
      const askedMs = error.code === OVERLOADED && "status" in reply ? (retryAfterOf(reply) ?? 0) : 0;
      const requiredMs = acquire?.isQueued ? Math.min(askedMs, QUEUED_DELAY_MAX_MS) : askedMs;
      let wantedMs = requiredMs * (1 + JITTER * Math.random()) + failures.add(url, error, rushed);
      options.onFailure?.(error);
      // The rounds of retries must end on time, so that the process can exit between them.
      const expectedEnd = options.detached ? Infinity : sentAt + timeoutMs;
      const since = isProlonged ? Math.max(sentAt, now() - PROBE_MS) : sentAt;
      const respondedAt = () => (timedOut ? this.#transport.respondedSince(url, since) : undefined);
      if (isProlonged && timedOut) {
        window.awaitProbe();
        timedOutAt.clear();
      }
      if (timedOut && acquire?.hasFallback && acquire.timeoutMs > 0 && !timedOutAt.has(url))
        timedOutAt.set(url, now());
      if (error.code === OVERLOADED) window.recordRejection(expectedEnd, wantedMs);
      // At a slow node, the timeout was pause enough, and a backoff could use up the new window.
      else if (!window.recordFailure(expectedEnd, rushed, respondedAt)) wantedMs = 0;

      const spareMs = window.leftMs - ATTEMPT_MS.min;
      const isOver = spareMs <= requiredMs;
      if (acquire && (isOver ? !window.isOutage : acquire.cutoff.leftMs <= requiredMs))
        throw acquire.cutoff.rejection(failures.toError(call), requiredMs, acquire.timeoutMs);
      if (isOver) throw failures.toError(call);
      const pauseMs = Math.min(wantedMs, spareMs);
      leftMs = window.leftMs - pauseMs;
      if (pauseMs > 0) {
        const wakeAt = now() + pauseMs;
        await sleep(pauseMs, signal, options.detached);
        window.allowForDelay(wakeAt);
      }
    }
  }

  /** Sends a request to its first node, without retries. */
  start(call: Call, limitMs: number, signal: Signal): Attempt {
    const url = this.nodes.first(call.subject);
    const timeoutMs = Math.max(limitMs, ATTEMPT_MS.min);
    const { apiKey, ca, isOff } = this.settings;
    const result = isOff ? respondWhileOff(call) : this.#batcher.send(url, call, timeoutMs, signal);
    return { url, sentAt: now(), timeoutMs, key: apiKey.value, ca: ca.value, result };
  }

  /** Waits for an attempt, and repeats it if a credential file was replaced in the meantime. */
  async #complete(attempt: Attempt, call: Call, signal: Signal): Promise<Reply | NoReply> {
    const { url, sentAt, timeoutMs } = attempt;
    const { apiKey, ca } = this.settings;
    try {
      const reply = await attempt.result;
      if ("status" in reply && reply.status === 401) apiKey.reload();
      else if ("failure" in reply && reply.failure === "tls") ca.reload();
      else return reply;
      if (apiKey.value === attempt.key && ca.value === attempt.ca) return reply;
      return await this.#batcher.send(url, call, timeoutMs, signal);
    } catch (error) {
      const isOverdue = now() - sentAt >= (call.holdMs ?? 0) + HUNG_MS;
      if (isOverdue && !this.#transport.respondedSince(url, now() - HUNG_MS)) this.nodes.silent(url);
      throw error;
    }
  }

  /** Learns the leader and any overload from a response, and logs its warnings. */
  recordReply({ subject }: Call, reply: Reply): void {
    const code = codeOf(reply.body);
    // A gateway's error is no sign of the node behind it.
    if (reply.status < 500 || code !== undefined) this.nodes.responded(reply.url, reply.sentAt);
    if (code === OVERLOADED) {
      this.nextOverload.abort(code);
      this.nextOverload = new Cancellation();
    }
    this.nodes.prefer(subject, reply.leader, reply.sentAt);
    if (reply.status < 300) this.logWarnings(reply.body);
    this.probes.afterReply(reply.leader);
  }

  logWarnings(body: unknown): void {
    const warnings = isObject(body) ? body.warnings : undefined;
    if (Array.isArray(warnings)) for (const warning of warnings) this.warnOnce(String(warning));
  }

  warn(message: string): void {
    this.settings.logger.warn(`ratequeue: ${message}`);
  }

  warnOnce(message: string, key = message): void {
    if (this.#warned.has(key)) return;
    if (this.#warned.size >= WARNED_MAX && now() - this.#warnedAt < WARNING_INTERVAL_MS) return;
    this.#warnedAt = now();
    this.#warned.set(key, true);
    this.warn(message);
  }

  /** Tracks a task that no caller awaits, so that `close` can. */
  background(task: Promise<unknown>): void {
    const tracked = task
      .catch((error) => {
        if (!this.closed.aborted) this.warn(messageOf(error));
      })
      .finally(() => this.#tasks.delete(tracked));
    this.#tasks.add(tracked);
    outliveRequest(tracked);
  }

  /** Waits up to `graceMs` for background tasks, then cancels them and closes all connections. */
  async close(graceMs: number, reason: RateQueueError): Promise<void> {
    const timeout = sleep(graceMs, this.closed).catch(() => {});
    const drained = async () => {
      while (this.#tasks.size > 0) await Promise.all(this.#tasks);
    };
    await Promise.race([drained(), timeout]);
    this.closed.abort(reason);
    this.#transport.close();
  }
}

/** Returns the timeout of an attempt, given the time that is left for all. */
export function attemptMs(leftMs: number, share = 1 / 2): number {
  return Math.min(ATTEMPT_MS.max, Math.max(leftMs * share, ATTEMPT_MS.fair), leftMs);
}

/** The failed attempts of one request. */
class Failures {
  readonly #began = now();
  readonly untried: Set<string>;
  #backoffMs = BACKOFF_MS.min;
  #noEffect = true;
  #last: Unavailable | undefined;
  /** The last error that a node sent, which explains more than another node's silence. */
  #lastFromNode: Unavailable | undefined;

  constructor(urls: readonly string[]) {
    this.untried = new Set(urls);
  }

  /** True if nodes are responding, and no attempt can have taken effect. */
  get wereRejections(): boolean {
    return this.#noEffect && this.#last?.status !== undefined;
  }

  /** Records a failure and returns the backoff. A `rushed` attempt had too little time to mean much. */
  add(url: string, error: Unavailable, rushed: boolean): number {
    this.untried.delete(url);
    this.#noEffect &&= error.noEffect;
    if (!rushed || !this.#last) this.#last = error;
    if (error.status !== undefined) this.#lastFromNode = error;
    if (error.noEffect && this.untried.size > 0 && error.code !== OVERLOADED) return 0;
    const backoffMs = this.#backoffMs * (0.5 + Math.random());
    this.#backoffMs = Math.min(this.#backoffMs * 2, BACKOFF_MS.max);
    return backoffMs;
  }

  toError(call: Call): Unavailable {
    const last = this.#last as Unavailable;
    const causes = [...new Set([this.#lastFromNode ?? last, last])].map((error) => error.message);
    const effect = this.#noEffect ? "it had no effect" : "it may have taken effect";
    const seconds = ((now() - this.#began) / 1000).toFixed(1);
    return new Unavailable(`${causes.join(". ")}. The request failed after ${seconds} s; ${effect}.`, {
      noEffect: this.#noEffect,
      // A code that promises "no effect" is dropped if an earlier attempt may have had one.
      code: this.#noEffect || !last.noEffect ? last.code : undefined,
      status: last.status,
      requestId: call.headers?.["idempotency-key"],
    });
  }
}

/** Returns the error of an attempt that may be retried, and throws any other. */
function retryable({ url, sentAt }: Attempt, reply: Reply | NoReply, holdMs: number): Unavailable {
  const error = "failure" in reply ? connectionError(url, reply) : errorOf(reply);
  if (!(error instanceof Unavailable)) throw error;
  const isInterrupted = "failure" in reply ? reply.failure === "broken" : error.code === undefined;
  if (holdMs && isInterrupted) throw new PollInterrupted(url, now() - sentAt);
  return error;
}

function connectionError(url: string, { failure, reason }: NoReply): Unavailable {
  const message = {
    connect: `Cannot connect to ${url}: ${reason}`,
    tls: `TLS handshake with ${url} failed: ${reason}. Check the URL, and ca or RATEQUEUE_CA`,
    timeout: `Request to ${url} failed: ${reason}`,
    broken: `Request to ${url} failed: ${reason}`,
  }[failure];
  return new Unavailable(message, { noEffect: failure === "connect" || failure === "tls" });
}

export function resourceCall(method: string, name: string, suffix = "", body?: object): Call {
  const path = `/v1/resources/${encodeURIComponent(checkResource(name))}${suffix}`;
  return { method, path, subject: `definition ${name}`, body, headers: keyFor(method) };
}

export function templateCall(method: string, name: string, suffix = "", body?: object): Call {
  const path = `/v1/templates/${encodeURIComponent(checkResource(name, "template"))}${suffix}`;
  return { method, path, subject: `template ${name}`, body, headers: keyFor(method) };
}

function keyFor(method: string): Record<string, string> {
  return method === "GET" ? {} : { "idempotency-key": randomUUID() };
}

export function leaseCall(id: string, action: "extend" | "release", body: object): Call {
  const path = `/v1/leases/${encodeURIComponent(id)}/${action}`;
  const batch = action === "release" ? { path: RELEASE_BATCH, fields: { id } } : undefined;
  return { method: "POST", path, subject: leaseSubject(id), body, pool: "urgent", batch };
}

/** A lease id is `GROUP.TEXT`. */
export function leaseSubject(id: string): string {
  return `group ${id.slice(0, id.lastIndexOf("."))}`;
}
