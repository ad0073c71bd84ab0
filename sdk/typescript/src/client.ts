import { Acquisition, HOLD_MS, type PoolOptions } from "./acquire.js";
import { expectBlock, noteLimitedFetch, runInBlock } from "./blocks.js";
import { Cluster } from "./cluster.js";
import { dailyUsage } from "./daily-usage.js";
import { outwaitEarmarks } from "./earmarks.js";
import { Blocked, ConfigurationError } from "./errors.js";
import { Estimator } from "./estimator.js";
import { Fallback } from "./fallback.js";
import { type Fetch, type FetchOptions, type FetchTarget, type Layer, limitedFetch } from "./fetch.js";
import { Holder, holders, installExitHooks } from "./holder.js";
import { type Installation, type InstallTable, install } from "./install.js";
import { Lease } from "./lease.js";
import { runWithOptions, withEnclosing } from "./options.js";
import { LongPolls } from "./polls.js";
import type { Memory } from "./pool.js";
import { estimateBehind } from "./providers/maximum.js";
import { Recent } from "./recent.js";
import { BUDGET_MS, Releases } from "./releases.js";
import { ResourceCache } from "./resource-cache.js";
import { Resources } from "./resources.js";
import { Settings } from "./settings.js";
import { Templates } from "./templates.js";
import { Cancellation } from "./time.js";
import { traced } from "./tracing.js";
import type {
  AcquireOptions,
  ClientOptions,
  DailyUsage,
  DailyUsageOptions,
  RequestOptions,
  Target,
  TryAcquireOptions,
} from "./types.js";
import { checkDuration, checkOnUnavailable, checkOptions } from "./validate.js";
import { IS_WORKERD } from "./workerd.js";

const TRY_RETRY_TIMEOUT_MS = 1000;
/** Time that `close` waits for releases. */
const CLOSE_MS = 2000;
const FLUSH_MS = 5000;
const TRY_OPTIONS =
  "load priority lane ttlMs idempotencyKey metadata signal onUnavailable retryTimeoutMs".split(" ");
const OPTIONS = [...TRY_OPTIONS, "timeoutMs", "onWait"];

type Work<T> = (lease: Lease) => T | Promise<T>;

/** A client of one RateQueue cluster. Create one per process and share it. */
export class RateQueue implements AsyncDisposable {
  readonly resources: Resources;
  readonly templates: Templates;
  readonly #cluster: Cluster;
  readonly #cache: ResourceCache;
  readonly #fallback: Fallback;
  readonly #estimator: Estimator;
  readonly #deployments = new Recent<Memory>();
  readonly #releases: Releases;
  readonly #polls = new LongPolls();
  readonly #pending = new Map<Cancellation, Promise<unknown>>();
  #closed: ConfigurationError | undefined;

  constructor(options: ClientOptions = {}) {
    this.#cluster = new Cluster(new Settings(options));
    this.#cache = new ResourceCache(this.#cluster);
    this.#fallback = new Fallback(this.#cluster, this.#cache);
    this.#estimator = new Estimator(this.#cache);
    this.#releases = new Releases(this.#cluster, this.#cache);
    this.resources = new Resources(this.#cluster, this.#cache);
    this.templates = new Templates(this.#cluster);
  }

  /** Waits for a lease. Bind it with `await using`, or call `release`. */
  acquire(resource: Target, options?: AcquireOptions): Promise<Lease>;
  /** Waits for a lease, runs `work`, and releases the lease when `work` returns or throws. */
  acquire<T>(resource: Target, work: Work<T>): Promise<T>;
  acquire<T>(resource: Target, options: AcquireOptions, work: Work<T>): Promise<T>;
  async acquire<T>(
    resource: Target,
    options: AcquireOptions | Work<T> = {},
    work?: Work<T>,
  ): Promise<Lease | T> {
    if (typeof options === "function") return this.acquire(resource, {}, options);
    checkOptions(options, OPTIONS);
    if (work === undefined) expectBlock();
    const holder = await this.#open(resource, withEnclosing(options));
    const lease = new Lease(holder);
    if (work === undefined) return lease;
    try {
      return await runInBlock(holder, () => work(lease));
    } finally {
      await lease[Symbol.asyncDispose]();
    }
  }

  /** Returns a lease if one is available now, and null otherwise. */
  async tryAcquire(resource: Target, options: TryAcquireOptions = {}): Promise<Lease | null> {
    checkOptions(options, TRY_OPTIONS);
    expectBlock();
    const retryTimeoutMs = options.retryTimeoutMs ?? TRY_RETRY_TIMEOUT_MS;
    try {
      return new Lease(
        await this.#open(resource, { ...withEnclosing(options), retryTimeoutMs, timeoutMs: 0 }),
      );
    } catch (error) {
      if (error instanceof Blocked) return null;
      throw error;
    }
  }

  /**
   * Returns a `fetch` function that holds a lease for each request, and reports usage and the
   * provider's rate limits. `{model}` in the resource name is filled from the request body, and
   * `{lane}` with the request's lane, percent-encoded. A request without a lane fails, unless the name
   * has a fallback, as in `{lane=default}`. A function in place of the name chooses it for each request.
   *
   * Given deployments by resource name, it sends each request to the first that is free, and moves
   * on to another after a 401 to 404, 408, 429, 5xx or connection error. A deployment that fails twice
   * in a row comes last until a probe succeeds.
   */
  fetch(resource: FetchTarget, options: FetchOptions = {}): Fetch {
    const layer = this.#layer(resource, options);
    return (input, init) => layer(globalThis.fetch, input, init);
  }

  /**
   * Limits every request of the global `fetch` below some URLs, as `fetch` does. `resources` has the
   * resource names or functions by URL prefix. The longest prefix wins, and `null` exempts a URL. A provider's
   * global host also covers its regional hosts, and the base URL in its SDK's environment variable.
   *
   * On Node.js, it also limits the clients that already exist. In other runtimes, call it before you create
   * a client, because SDKs keep the `fetch` that they find.
   */
  install(resources: InstallTable, options: FetchOptions = {}): Installation {
    const cluster = this.#cluster;
    return install(resources, {
      layerOf: (resource) => this.#layer(resource, options, true),
      // An SDK may hide the cause of a connection error.
      onEscape: cluster.settings.isOff ? undefined : (message) => cluster.warnOnce(message),
    });
  }

  /**
   * Runs `work`, and overrides the options of `fetch` and `install` for the requests that it starts, with
   * any client of the process. Calls nest, and concurrent ones do not affect each other. `metadata` is merged
   * by key. If `work` returns a generator, the options also apply to its body.
   *
   * `acquire` and `tryAcquire` obey `lane`, `priority` and `metadata`, and their own options win.
   */
  options<T>(overrides: RequestOptions, work: () => T): T {
    return runWithOptions(overrides, work);
  }

  /**
   * Iterates over the usage by resource, lane and UTC day, for resources with `usage_days`. `from` and
   * `to` are inclusive, such as `2026-12-01`, and default to the current month. `period: "month"` lists
   * months, which resources with prices keep for 13 months, and `"auto"` whole months plus the days that
   * they do not include.
   *
   * If the report may lack usage, as when rows have expired or a region is unreachable, it throws
   * `IncompleteReport` before the first row, unless `allowPartial` is set.
   */
  dailyUsage(options: DailyUsageOptions = {}): AsyncGenerator<DailyUsage> {
    return dailyUsage(this.#cluster, options);
  }

  /**
   * Waits for this client's pending releases, including those of `fetch` and `install`. With
   * `backgroundRelease` or fast grants, call it before the process is killed or frozen. Held leases are
   * unaffected, and the client stays usable.
   *
   * Resolves to true once no release from before the call is pending. After `timeoutMs` (default 5000)
   * it logs a warning and resolves to false, and the releases are still retried.
   */
  async flush(options: Pick<AcquireOptions, "timeoutMs"> = {}): Promise<boolean> {
    checkOptions(options, ["timeoutMs"]);
    return this.#releases.flush(checkDuration("timeoutMs", options.timeoutMs ?? FLUSH_MS, 0));
  }

  /** Cancels waiting acquires, releases held leases and closes the connections. */
  async close(): Promise<void> {
    this.#closed ??= new ConfigurationError("The client is closed.");
    for (const cancel of this.#pending.keys()) cancel.abort(this.#closed);
    await Promise.allSettled(this.#pending.values());
    for (const holder of holders) if (holder.cluster === this.#cluster) holder.revoke();
    this.#releases.retries.tryLast();
    this.#releases.cleanups.retries.tryLast();
    // A release gets the time for which its caller would have waited, too.
    const extraMs = this.#cluster.settings.backgroundRelease ? BUDGET_MS : 0;
    await this.#cluster.close(CLOSE_MS + extraMs, this.#closed);
    this.#releases.retries.giveUp(this.#closed.message);
    this.#releases.cleanups.giveUp(this.#closed.message);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #layer(resource: FetchTarget, options: FetchOptions, isInstalled = false): Layer {
    noteLimitedFetch();
    const acquire = (target: Target, each: PoolOptions) =>
      each.terms?.earmark
        ? outwaitEarmarks((next) => this.#open(target, next), each, this.#cluster.closed)
        : this.#open(target, each);
    const context = {
      acquire,
      cluster: this.#cluster,
      cache: this.#cache,
      estimator: this.#estimator,
      deployments: this.#deployments,
    };
    return limitedFetch(context, resource, options, isInstalled);
  }

  async #open(resource: Target, options: PoolOptions): Promise<Holder> {
    if (this.#closed) throw this.#closed;
    options.signal?.throwIfAborted();
    const { settings } = this.#cluster;
    const choice = checkOnUnavailable(options.onUnavailable ?? settings.onUnavailable);
    const retryTimeoutMs = checkDuration(
      "retryTimeoutMs",
      options.retryTimeoutMs ?? settings.retryTimeoutMs,
      1,
    );
    installExitHooks();
    const cancel = new Cancellation();
    const acquisition = new Acquisition(
      this.#cluster,
      this.#releases,
      IS_WORKERD ? new LongPolls() : this.#polls,
      resource,
      options,
      retryTimeoutMs,
      cancel,
    );
    const unsubscribe = acquisition.cutoff.watch(cancel, options.signal);
    const grant = traced(acquisition, options.signal, () =>
      choice === "deny"
        ? acquisition.run(retryTimeoutMs, HOLD_MS.max)
        : this.#fallback.acquire(acquisition, choice, estimateBehind(options.load)),
    );
    this.#pending.set(cancel, grant);
    try {
      return new Holder(this.#releases, await grant, acquisition.ttlMs);
    } catch (error) {
      acquisition.abandon();
      throw error;
    } finally {
      this.#pending.delete(cancel);
      unsubscribe();
    }
  }
}
