/**
 * Automatic batching of acquires and releases.
 *
 * `Promise.all` over 10,000 jobs makes 10,000 acquires in one turn of the event loop. The first few
 * are sent at once, as they are. The rest form batches at the end of that turn, and are sent a few
 * batches at a time, so that the node never has more work from them than it can finish within a
 * timeout. Resources are not mixed, so a backlog or a distant region delays no other resource.
 */

import { Buffer } from "node:buffer";
import { setImmediate } from "node:timers";
import { now, onAbort, type Signal } from "./time.js";
import { ALL_BUSY, type Call, codeOf, type NoReply, type Reply, type Transport } from "./transport.js";
import { isObject } from "./validate.js";
import { IS_WORKERD } from "./workerd.js";

/** The size of a batch. The server accepts a body of 64 KiB. */
const BATCH_MAX = { items: 256, bytes: 60_000 };
/** Unfinished requests of one line. Together they leave sockets for other lines. */
const IN_FLIGHT_MAX = { singles: 16, batches: 4, cleanups: 1 };
/** A batch route that was rejected is tried again after this long, in case the gateway was reconfigured. */
const DISABLED_MS = 600_000;

type Result = Reply | NoReply;

interface Pending {
  call: Call;
  item: Record<string, unknown>;
  bytes: number;
  timeoutMs: number;
  signal: Signal;
  resolve(result: Result | Promise<Result>): void;
  /** Set while the item's batch is in flight. */
  sending: Promise<unknown> | undefined;
}

/** The requests that may share a batch. */
class Line {
  readonly pending = new Set<Pending>();
  singles = 0;
  batches = 0;
  willFlush = false;

  constructor(
    readonly key: string,
    readonly url: string,
    readonly path: string,
    readonly batchesMax: number,
  ) {}
}

export class Batcher {
  readonly #lines = new Map<string, Line>();
  readonly #disabledUntil = new Map<string, number>();
  /** The batches in flight that contain a cancelled acquire, by its idempotency key. */
  readonly #cancelled = new Map<unknown, Promise<unknown>>();

  constructor(
    private readonly transport: Transport,
    private readonly closed: Signal,
  ) {}

  /** Sends a request, alone or in a batch. Rejects only with the signal's reason. */
  async send(url: string, call: Call, timeoutMs: number, signal: Signal): Promise<Result> {
    const { batch } = call;
    if (!batch || IS_WORKERD || call.holdMs || this.#isDisabled(url, batch.path)) {
      return this.transport.send(url, call, timeoutMs, signal);
    }
    // If the cleanup of a cancelled acquire overtook its batch, it would find no lease to release.
    if (this.#cancelled.size > 0) await this.#cancelled.get(batch.fields.key);

    // A batch has the shortest timeout of its items, so only similar timeouts share one.
    const key = `${url}${batch.path} ${batch.group ?? call.subject} ${Math.clz32(timeoutMs)}`;
    const batchesMax = IN_FLIGHT_MAX[call.pool === "cleanup" ? "cleanups" : "batches"];
    const line = this.#lines.get(key) ?? new Line(key, url, batch.path, batchesMax);
    this.#lines.set(key, line);
    if (batch.group || line.singles >= IN_FLIGHT_MAX.singles || line.pending.size > 0) {
      batch.encoded ??= encode(Object.assign({}, batch.fields, call.body));
      const { item, bytes } = batch.encoded;
      return this.#enqueue(line, { call, item, bytes, timeoutMs, signal });
    }
    line.singles++;
    try {
      return await this.transport.send(url, call, timeoutMs, signal);
    } finally {
      line.singles--;
      this.#dropIfIdle(line);
    }
  }

  #isDisabled(url: string, path: string): boolean {
    return this.#disabledUntil.size > 0 && now() < (this.#disabledUntil.get(url + path) ?? 0);
  }

  #enqueue(line: Line, request: Omit<Pending, "resolve" | "sending">): Promise<Result> {
    if (!line.willFlush) {
      line.willFlush = true;
      setImmediate(() => {
        line.willFlush = false;
        this.#flush(line);
      });
    }
    return new Promise((resolve, reject) => {
      const { call, item, bytes, timeoutMs, signal } = request;
      signal.throwIfAborted();
      const pending: Pending = {
        call,
        item,
        bytes,
        timeoutMs,
        signal,
        sending: undefined,
        resolve: (result) => {
          unsubscribe();
          resolve(result);
        },
      };
      const unsubscribe = onAbort(signal, () => {
        line.pending.delete(pending);
        const { sending } = pending;
        if (sending && item.key) {
          this.#cancelled.set(item.key, sending);
          void sending.then(() => this.#cancelled.delete(item.key));
        }
        reject(signal.reason);
      });
      line.pending.add(pending);
    });
  }

  #flush(line: Line): void {
    while (line.pending.size > 0 && line.batches < line.batchesMax) {
      const chunk = takeChunk(line.pending);
      line.batches++;
      const sending = this.#sendChunk(line, chunk).finally(() => {
        line.batches--;
        this.#flush(line);
      });
      if (chunk.length > 1) for (const pending of chunk) pending.sending = sending;
    }
    this.#dropIfIdle(line);
  }

  #dropIfIdle(line: Line): void {
    if (line.singles + line.batches + line.pending.size === 0 && !line.willFlush)
      this.#lines.delete(line.key);
  }

  /** Resolves every request of the chunk, and never rejects. */
  async #sendChunk(line: Line, chunk: Pending[]): Promise<void> {
    const { url, path } = line;
    const results =
      chunk.length > 1 && !this.#isDisabled(url, path) ? await this.#sendBatch(line, chunk) : undefined;
    const alone: Promise<unknown>[] = [];
    for (const pending of chunk) {
      const { call, timeoutMs, signal, resolve } = pending;
      const result = results?.get(pending);
      if (result) resolve(result);
      else if (!signal.aborted) {
        const sent = this.transport.send(
          url,
          chunk.length > 1 ? call : urgentIfPoll(call),
          timeoutMs,
          signal,
        );
        resolve(sent);
        alone.push(sent);
      }
    }
    const [first] = results?.values() ?? [];
    if (first && "failure" in first && first.failure !== "broken") {
      // The others move on to the next node now, instead of waiting for one timeout after another.
      for (const pending of line.pending) pending.resolve(first.failure === "timeout" ? ALL_BUSY : first);
      line.pending.clear();
    }
    // A lone request keeps its turn, so that those which arrive meanwhile form a batch.
    if (chunk.length === 1) await Promise.allSettled(alone);
  }

  /**
   * Returns the result of each item, or none if they must be sent alone, which is safe because all
   * are idempotent. A transient failure applies to every item. Any other may be specific to batches.
   */
  async #sendBatch({ url, path }: Line, chunk: Pending[]): Promise<Map<Pending, Result> | undefined> {
    const { subject, pool, batch } = urgentIfPoll((chunk[0] as Pending).call);
    const call: Call = { method: "POST", path, subject, pool, headers: batch?.headers ?? {} };
    // Items may be cancelled while the batch waits for a socket.
    call.onWrite = (timeoutMs) => {
      const deadlines = chunk.flatMap((each) =>
        each.signal.aborted ? [] : (each.call.onWrite?.(timeoutMs, 0) ?? []),
      );
      chunk = chunk.filter(({ signal }) => !signal.aborted);
      if (chunk.length === 0) throw new Error("All items of the batch were cancelled");
      call.body = { items: chunk.map(({ item }) => item) };
      // Shared polls state no deadline until one has timed out. Only a 503 then tells a lost group from a slow one.
      const hasDeadline = !batch?.group || chunk.some((each) => each.call.hasTimedOut);
      return hasDeadline && deadlines.length > 0 ? Math.min(...deadlines) : undefined;
    };
    const timeoutMs = Math.min(...chunk.map((pending) => pending.timeoutMs));
    const reply = await this.transport.send(url, call, timeoutMs, this.closed).catch(() => undefined);
    if (!reply) return undefined;
    if ("failure" in reply || isTransient(reply.status)) return new Map(chunk.map((each) => [each, reply]));

    const { status, body } = reply;
    const items: unknown[] = status === 200 && isObject(body) && Array.isArray(body.items) ? body.items : [];
    if (items.length === chunk.length && items.every(hasStatus)) {
      const results = items.map((item, index): [Pending, Result] => {
        const rateLimit = typeof item.ratelimit === "string" ? item.ratelimit : undefined;
        const rateLimitPolicy = typeof item.ratelimit_policy === "string" ? item.ratelimit_policy : undefined;
        return [
          chunk[index] as Pending,
          { ...reply, status: item.status, rateLimit, rateLimitPolicy, body: item },
        ];
      });
      return new Map(results);
    }
    // A gateway may allow only certain paths.
    if ([404, 405, 501].includes(status) || (status !== 401 && !codeOf(body))) {
      this.#disabledUntil.set(url + path, now() + DISABLED_MS);
    }
    return undefined;
  }
}

/** Polls keep queue positions alive. They are urgent only while their line bounds them, or they would delay heartbeats. */
function urgentIfPoll(call: Call): Call {
  return call.pool === "acquire" && call.batch?.group ? { ...call, pool: "urgent" } : call;
}

function isTransient(status: number): boolean {
  return status === 408 || status === 429 || (status >= 500 && status !== 501);
}

function hasStatus(item: unknown): item is Record<string, unknown> & { status: number } {
  return isObject(item) && typeof item.status === "number";
}

/** Returns an item with its size in a batch. */
export function encode<T extends object>(item: T): { item: T; bytes: number } {
  return { item, bytes: Buffer.byteLength(JSON.stringify(item)) + 1 };
}

/** Removes and returns the first entries whose items fit one batch. */
export function takeChunk<T extends { bytes: number }>(entries: Set<T>): T[] {
  const chunk: T[] = [];
  let bytes = 0;
  for (const entry of entries) {
    bytes += entry.bytes;
    if (chunk.length === BATCH_MAX.items || (chunk.length > 0 && bytes > BATCH_MAX.bytes)) break;
    chunk.push(entry);
    entries.delete(entry);
  }
  return chunk;
}
