// What workers do, in as few words as the tests need.

import type { Load } from "../src/api/types.ts";
import { DEADLINE_MS, soon } from "./node.ts";

export interface Held {
  id: string;
  state: string;
}

interface Call {
  load?: Load;
  wait_ms?: number;
  ttl_ms?: number;
  priority?: number;
  lane?: string;
  metadata?: Record<string, string>;
}

interface Options {
  key?: string;
  apiKey?: string | undefined;
  signal?: AbortSignal;
}

const BATCH = 100;

/** A call, repeated with its key while the cluster can not decide it: on a busy machine that happens for a moment. */
async function send(url: string, method: string, body: unknown, options: Options = {}): Promise<Response> {
  const headers = {
    "content-type": "application/json",
    "idempotency-key": options.key ?? crypto.randomUUID(),
    ...(options.apiKey && { authorization: `Bearer ${options.apiKey}` }),
  };
  const init = { method, headers, body: JSON.stringify(body), signal: options.signal ?? null };
  for (const end = Date.now() + DEADLINE_MS; ; await soon()) {
    const answer = await fetch(url, init);
    if (answer.status !== 503 || Date.now() > end) return answer;
  }
}

/** What was answered, or why not. */
async function read<T>(answer: Response): Promise<T> {
  if (!answer.ok) throw new Error(await answer.text());
  return (await answer.json()) as T;
}

export class Worker {
  constructor(
    readonly url: string,
    readonly apiKey?: string,
  ) {}

  #send(url: string, method: string, body: unknown, options: Options = {}): Promise<Response> {
    return send(url, method, body, { ...options, apiKey: this.apiKey });
  }

  async #batch(action: "acquire" | "release", items: unknown[]): Promise<Held[]> {
    const body = await read<{ items: Held[] }>(
      await this.#send(`${this.url}/v1/${action}:batch`, "POST", { items }),
    );
    const failed = body.items.find((item) => "code" in item);
    if (failed) throw new Error(JSON.stringify(failed));
    return body.items;
  }

  /** Long-polls a waiting lease in the background. Otherwise its place would end in 15 s, and its grant in 5 s. */
  #attend(lease: Held): Held {
    if (lease.state === "waiting") {
      const url = `${this.url}/v1/leases/${encodeURIComponent(lease.id)}?wait_ms=20000`;
      this.#send(url, "GET", undefined)
        .then(read<Held>)
        .then((latest) => this.#attend(latest))
        // The lease or its node has ended.
        .catch(() => {});
    }
    return lease;
  }

  #resource(name: string, rest = ""): string {
    return `${this.url}/v1/resources/${encodeURIComponent(name)}${rest}`;
  }

  /** Creates a resource, or replaces its limits. */
  async put(
    name: string,
    limits: Record<string, unknown>,
    more: Record<string, unknown> = {},
  ): Promise<void> {
    await read(await this.#send(this.#resource(name), "PUT", { limits, ...more }));
  }

  /** A template without `match` is a plan. */
  async putTemplate(
    name: string,
    match: string | undefined,
    limits: Record<string, unknown>,
    more: Record<string, unknown> = {},
  ): Promise<void> {
    await read(await this.#send(`${this.url}/v1/templates/${name}`, "PUT", { match, limits, ...more }));
  }

  async get<T>(path: string): Promise<T> {
    return read(await fetch(this.url + path));
  }

  async delete(name: string): Promise<void> {
    const response = await this.#send(this.#resource(name), "DELETE", undefined);
    if (!response.ok) throw new Error(await response.text());
  }

  /** Joins the queues of a pool without waiting for the grant. */
  async acquireAny(names: string[]): Promise<Held> {
    const body = { any_of: names, wait_ms: 60_000, hold_ms: 0 };
    return this.#attend(await read(await this.#send(`${this.url}/v1/acquire`, "POST", body)));
  }

  /** Deletes every template and resource, with the leases that wait for it. */
  async deleteAll(): Promise<void> {
    const templates = await this.get<{ items: { name: string }[] }>("/v1/templates").catch(() => ({
      items: [],
    }));
    for (const { name } of templates.items) {
      await this.#send(`${this.url}/v1/templates/${name}?force=true&discard_usage=true`, "DELETE", undefined);
    }
    const { items } = await read<{ items: { name: string }[] }>(await fetch(`${this.url}/v1/resources`));
    await Promise.all(
      items.map(({ name }) => this.#send(this.#resource(name, "?discard_usage=true"), "DELETE", undefined)),
    );
    if (items.length > 0) await this.deleteAll();
  }

  /** Acquires, and comes back at once with a place in the queue when it does not fit. */
  async acquire(name: string, more: Call = {}): Promise<Held> {
    const body = { wait_ms: 60_000, hold_ms: 0, ...more };
    return this.#attend(await read(await this.#send(this.#resource(name, "/acquire"), "POST", body)));
  }

  /** Acquires, and comes back once it is granted. */
  async turn(name: string, call: Call, signal: AbortSignal): Promise<Held> {
    const options = { key: crypto.randomUUID(), signal };
    for (;;) {
      const body = { wait_ms: 60_000, ...call };
      const lease = await read<Held>(
        await this.#send(this.#resource(name, "/acquire"), "POST", body, options),
      );
      if (lease.state === "held") return lease;
    }
  }

  /** Acquires a lease for each call, and releases it with its load as the usage. */
  async consume(resource: string, calls: Call[]): Promise<void> {
    for (let start = 0; start < calls.length; start += BATCH) {
      const batch = calls.slice(start, start + BATCH);
      const leases = await this.#batch(
        "acquire",
        batch.map((call) => ({ resource, ...call })),
      );
      await this.#batch(
        "release",
        leases.map(({ id }, i) => ({ id, used: batch[i]?.load })),
      );
    }
  }

  async pause(name: string, body: { reason?: string } = {}): Promise<void> {
    await read(await this.#send(this.#resource(name, "/pause"), "POST", body));
  }

  async revokeKey(id: string): Promise<void> {
    const response = await this.#send(`${this.url}/v1/keys/${id}`, "DELETE", undefined);
    if (!response.ok) throw new Error(await response.text());
  }

  async createKey(action: string, pattern: string): Promise<string> {
    const body = { name: action, scopes: [{ action, resources: [pattern] }] };
    return (await read<{ key: string }>(await this.#send(`${this.url}/v1/keys`, "POST", body))).key;
  }

  async release(id: string, report: Record<string, unknown> = {}): Promise<void> {
    await this.#send(`${this.url}/v1/leases/${encodeURIComponent(id)}/release`, "POST", report);
  }
}

export const slots = (quota: number) => ({ slots: { kind: "concurrency", quota } });
export const perMinute = (name: string, quota: number, cost = "load") => ({
  [name]: { kind: "rate", quota, window_ms: 60_000, cost },
});
