import { type Cluster, resourceCall } from "./cluster.js";
import { foreign, objectOf } from "./replies.js";
import type { ResourceCache } from "./resource-cache.js";
import type { Call } from "./transport.js";
import type { LeaseView, Patch, Resource, ResourceView, Stats } from "./types.js";
import { checkDuration, checkInteger, checkOptions, invalid } from "./validate.js";

const PAGE_SIZE = 1000;

/** Management of resources. Definitions have the JSON shape of the HTTP API. */
export class Resources {
  readonly #cluster: Cluster;
  readonly #cache: ResourceCache;

  /** @internal */
  constructor(cluster: Cluster, cache: ResourceCache) {
    this.#cluster = cluster;
    this.#cache = cache;
  }

  /** Creates or replaces a resource. Throws `Conflict` if a condition fails. */
  async put(
    name: string,
    resource: Resource,
    options: { ifVersion?: number; createOnly?: boolean } = {},
  ): Promise<ResourceView> {
    checkOptions(options, ["ifVersion", "createOnly"]);
    const condition = options.createOnly ? { "if-none-match": "*" } : ifMatch(options.ifVersion);
    return this.#view(name, resourceCall("PUT", name, "", resource), condition);
  }

  /** Applies a JSON merge patch. */
  async patch(
    name: string,
    patch: Patch<Resource>,
    options: { ifVersion?: number } = {},
  ): Promise<ResourceView> {
    checkOptions(options, ["ifVersion"]);
    return this.#view(name, resourceCall("PATCH", name, "", patch), ifMatch(options.ifVersion));
  }

  /** Returns a resource, or throws `NotFound`. */
  async get(name: string): Promise<ResourceView> {
    return this.#view(name, resourceCall("GET", name));
  }

  /** Deletes a resource, which fails its waiters. */
  async delete(name: string): Promise<void> {
    await this.#cluster.call(resourceCall("DELETE", name));
    this.#cache.expire(name);
  }

  /** Stops all grants for `forMs`, or until `resume`. Held leases are unaffected. */
  async pause(name: string, options: { forMs?: number; reason?: string } = {}): Promise<ResourceView> {
    checkOptions(options, ["forMs", "reason"]);
    const for_ms = options.forMs === undefined ? undefined : checkDuration("forMs", options.forMs, 1);
    return this.#view(name, resourceCall("POST", name, "/pause", { for_ms, reason: options.reason }));
  }

  async resume(name: string): Promise<ResourceView> {
    return this.#view(name, resourceCall("POST", name, "/resume", {}));
  }

  async stats(name: string): Promise<Stats> {
    return objectOf(await this.#cluster.call(resourceCall("GET", name, "/stats"))) as Stats;
  }

  /** Iterates over all resources in name order. */
  list(): AsyncGenerator<ResourceView> {
    return this.#pages({ method: "GET", path: `/v1/resources?limit=${PAGE_SIZE}`, subject: "list" });
  }

  /** Iterates over the held leases and then the queue of a resource. */
  async *leases(name: string, state?: "held" | "waiting"): AsyncGenerator<LeaseView> {
    if (![undefined, "held", "waiting"].includes(state)) throw invalid("state", state, "held or waiting");
    yield* this.#pages<LeaseView>(
      resourceCall("GET", name, `/leases?limit=${PAGE_SIZE}${state ? `&state=${state}` : ""}`),
    );
  }

  async #view(name: string, call: Call, condition: Record<string, string> = {}): Promise<ResourceView> {
    const view = objectOf(await this.#cluster.call({ ...call, headers: { ...call.headers, ...condition } }));
    this.#cache.store(name, view);
    return structuredClone(view) as unknown as ResourceView;
  }

  async *#pages<T>(call: Call): AsyncGenerator<T> {
    for (let path = call.path; ; ) {
      const reply = await this.#cluster.call({ ...call, path });
      const { items, next_cursor } = objectOf(reply);
      if (!Array.isArray(items)) throw foreign(reply);
      yield* items;
      if (typeof next_cursor !== "string") return;
      path = `${call.path}&cursor=${encodeURIComponent(next_cursor)}`;
    }
  }
}

function ifMatch(version: number | undefined): Record<string, string> {
  return version === undefined ? {} : { "if-match": `"${checkInteger("ifVersion", version)}"` };
}
