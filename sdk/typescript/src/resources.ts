import { type Cluster, resourceCall } from "./cluster.js";
import { applyPatch, CHANGE_OPTIONS, flagQuery, items, listPath, put } from "./management.js";
import { objectOf } from "./replies.js";
import type { ResourceCache } from "./resource-cache.js";
import type { Call, Reply } from "./transport.js";
import type {
  Amount,
  ChangeOptions,
  Changes,
  Definition,
  Duration,
  Id,
  LeaseView,
  PatchOptions,
  PutOptions,
  ResourceView,
  Stats,
  Usage,
} from "./types.js";
import { checkDuration, checkInteger, checkLane, checkOptions, invalid, isObject } from "./validate.js";

/** Management of resources. Definitions have the JSON shape of the HTTP API. */
export class Resources {
  readonly #cluster: Cluster;
  readonly #cache: ResourceCache;

  /** @internal */
  constructor(cluster: Cluster, cache: ResourceCache) {
    this.#cluster = cluster;
    this.#cache = cache;
  }

  /**
   * Creates or changes a resource. Throws `Conflict` if a condition fails.
   *
   * `limits` is complete. An omitted `plan`, `budgets`, `shadow_budgets`, `prices`, `lanes`, `usage_days` or
   * `regional_copies` stays as it is, and an empty value such as `[]` removes it. A result of `get` keeps its
   * inheritance, except for the values that you have edited.
   */
  async put(name: string, resource: Definition, options: PutOptions = {}): Promise<ResourceView> {
    const reply = await put(this.#cluster, name, resource, options, resourceCall);
    return this.#changed(name, reply, options);
  }

  /** Applies a JSON merge patch. The fields that it does not name go on following the plan or template. */
  async patch(name: string, patch: Changes, options: PatchOptions = {}): Promise<ResourceView> {
    return this.#changed(name, await applyPatch(this.#cluster, name, patch, options, resourceCall), options);
  }

  /** Returns the effective definition of a resource, or throws `NotFound`. */
  async get(name: string): Promise<ResourceView> {
    return this.#view(name, resourceCall("GET", name));
  }

  /** Deletes a resource, which fails its waiters. An override returns to its template instead. */
  async delete(name: string, options: ChangeOptions = {}): Promise<void> {
    checkOptions(options, CHANGE_OPTIONS);
    await this.#cluster.call(resourceCall("DELETE", name, flagQuery(options)));
    this.#cache.expire(name);
  }

  /** Stops all grants for `forMs`, or until `resume`. Held leases are unaffected. */
  async pause(name: string, options: { forMs?: Duration; reason?: string } = {}): Promise<ResourceView> {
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

  /** Returns the usage of the limits, and of a lane's `max` and `reserve`, also if it is not in use. */
  async usage(name: string, options: { lane?: Id } = {}): Promise<Usage> {
    const lane = laneOf(options);
    const query = lane === undefined ? "" : `?lane=${encodeURIComponent(lane)}`;
    return this.#usage(resourceCall("GET", name, `/usage${query}`));
  }

  /** Replaces the usage of rate limits, or of the ceilings of a lane. Write spend as currency: `"2.50"`. */
  async setUsage(name: string, used: Record<string, Amount>, options: { lane?: Id } = {}): Promise<Usage> {
    if (!isObject(used)) throw invalid("used", used, "units by limit name, such as { tpm: 0 }");
    for (const [limit, units] of Object.entries(used)) {
      // Only the server knows which limits count money.
      if (typeof units !== "string") checkInteger(`used.${limit}`, units);
    }
    return this.#usage(resourceCall("POST", name, "/usage", { used, lane: laneOf(options) }));
  }

  /** Iterates over the resources in name order: all, those with a `prefix`, or the instances of a `template`. */
  list(filters: { prefix?: string; template?: string } = {}): AsyncGenerator<ResourceView> {
    checkOptions(filters, ["prefix", "template"]);
    return items(this.#cluster, { method: "GET", path: listPath("/v1/resources", filters), subject: "list" });
  }

  /** Iterates over the held leases and then the queue of a resource, or of one of its lanes. */
  async *leases(
    name: string,
    state?: "held" | "waiting",
    options: { lane?: Id } = {},
  ): AsyncGenerator<LeaseView> {
    if (![undefined, "held", "waiting"].includes(state)) throw invalid("state", state, "held or waiting");
    const path = listPath("/leases", { state, lane: laneOf(options) });
    yield* items<LeaseView>(this.#cluster, resourceCall("GET", name, path));
  }

  async #usage(call: Call): Promise<Usage> {
    return objectOf(await this.#cluster.call(call)) as unknown as Usage;
  }

  async #view(name: string, call: Call): Promise<ResourceView> {
    return this.#store(name, await this.#cluster.call(call));
  }

  /** Caches only a real change, because the local fallback and `fetch` act on the cached definition. */
  #changed(name: string, reply: Reply, { dryRun }: ChangeOptions): ResourceView {
    return dryRun ? (objectOf(reply) as unknown as ResourceView) : this.#store(name, reply);
  }

  #store(name: string, reply: Reply): ResourceView {
    const view = objectOf(reply);
    this.#cache.store(name, view);
    return structuredClone(view) as unknown as ResourceView;
  }
}

function laneOf(options: { lane?: Id }): string | undefined {
  checkOptions(options, ["lane"]);
  return options.lane === undefined ? undefined : checkLane(options.lane);
}
