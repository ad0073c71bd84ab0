/** `onUnavailable`: granting leases in this process while no node responds. Lane settings do not apply. */

import { type Acquisition, type Grant, HOLD_MS } from "./acquire.js";
import type { Cluster } from "./cluster.js";
import { OPEN_QUOTA } from "./data.generated.js";
import { Rejected, Unavailable, WaitTimeout } from "./errors.js";
import { LocalLimiter } from "./local.js";
import type { Outage } from "./outages.js";
import { Recent } from "./recent.js";
import { ResourceCache } from "./resource-cache.js";
import { now, sleep } from "./time.js";
import type { Limit, Load, OnUnavailable, Resource, Stats } from "./types.js";
import { allowedWaitMs } from "./waits.js";

/** The fallback applies once every attempt has failed for this long. */
const FALLBACK_AFTER_MS = 3000;

type Choice = Exclude<OnUnavailable, "deny">;
type Local = Exclude<Choice, "allow">;
type Release = (used: Load | undefined) => void;

export class Fallback {
  readonly #limiters = new Recent<LocalLimiter>();
  readonly #stats: ResourceCache<Stats>;

  constructor(
    private readonly cluster: Cluster,
    private readonly cache: ResourceCache,
  ) {
    this.#stats = new ResourceCache(cluster, "/stats");
  }

  /** `localLoad` omits a reservation, which a local limiter would never refund. */
  async acquire(acquisition: Acquisition, choice: Choice, localLoad = acquisition.load): Promise<Grant> {
    const { name, retryTimeoutMs } = acquisition;
    const { outages, probes } = this.cluster;
    acquisition.hasFallback = true;
    for (;;) {
      // An acquire that the fallback would only fail tries the nodes, one of which may return in time.
      let outage = outages.of(name, () => this.#canGrant(acquisition, localLoad, choice));
      if (!outage) {
        try {
          // Short polls notice a hung node sooner.
          const grant = await acquisition.run(Math.min(retryTimeoutMs, FALLBACK_AFTER_MS), HOLD_MS.min);
          if (choice !== "allow") for (const each of acquisition.resources) void this.#refresh(each);
          return grant;
        } catch (error) {
          if (!(error instanceof Unavailable)) throw error;
          const isFirst = !outages.of(name);
          outage = outages.record(name, error);
          if (isFirst) this.#warn(name, choice, error);
        }
      }
      // The first node that responds ends the outage for the other resources.
      if (outages.total) probes.checkAll();

      const { resources, lane, key, began } = acquisition;
      const local =
        choice === "allow"
          ? { resource: resources[0], releaseLocal: () => {} }
          : await this.#local(acquisition, localLoad, choice, outage);
      if (local) {
        acquisition.abandon();
        const { resource, releaseLocal } = local;
        const view = { id: `degraded.${key}`, resource, lane, state: "held", waited_ms: now() - began };
        return { view, validUntil: Infinity, releaseLocal };
      }
    }
  }

  #canGrant({ resources }: Acquisition, load: Load, choice: Choice): boolean {
    if (choice === "allow") return true;
    return resources.some(
      (each) => (this.#share(each, choice)?.limiter.waitMs(load, now()) ?? Infinity) < Infinity,
    );
  }

  #warn(name: string, choice: Choice, { message }: Unavailable): void {
    const mode = choice === "allow" ? "without limits" : "with local limits";
    const scope = this.cluster.outages.total
      ? " No node is reachable, so other resources use their outage mode too."
      : "";
    this.cluster.warn(`the cluster is unavailable, so ${name} continues ${mode}: ${message}${scope}`);
  }

  async #refresh(resource: string): Promise<void> {
    await this.cache.refresh(resource);
    const view = this.cache.known(resource);
    const hasOpenQuota = view && Object.values(view.limits).some((limit) => isOpen(view, limit));
    if (hasOpenQuota) await this.#stats.refresh(resource);
  }

  /**
   * Returns the limits to share. An open quota would limit nothing, so the last known pace takes
   * its place, and otherwise the limit of that name that the application gave.
   */
  #limits(resource: string, { limits: given }: Local): Local["limits"] {
    const view = this.cache.known(resource);
    if (!view) return given;
    const limits: Record<string, Limit> = {};
    let hasUnknown = false;
    for (const [name, limit] of Object.entries(view.limits)) {
      const quota = isOpen(view, limit) ? this.#stats.known(resource)?.limits[name]?.pace : limit.quota;
      const known = quota === undefined ? given?.[name] : { ...limit, quota };
      if (known) limits[name] = known;
      else hasUnknown = true;
    }
    const lacksRates = hasUnknown && !Object.values(limits).some((limit) => limit.kind === "rate");
    return lacksRates ? given && { ...limits, ...given } : limits;
  }

  /** Waits for the local limits of any resource. Returns undefined when it is time to try the cluster again. */
  async #local(
    { name, resources, began, timeoutMs, signal }: Acquisition,
    load: Load,
    choice: Local,
    outage: Outage,
  ): Promise<{ resource: string; releaseLocal: Release } | undefined> {
    const deny = (why: string) => new Unavailable(`${name}: ${why}. ${outage.error.message}`, outage.error);
    const known = resources.flatMap((resource) => this.#share(resource, choice) ?? []);
    if (known.length === 0) throw deny("no limits are known for the local fallback");
    const shares = known.filter(({ limiter }) => limiter.waitMs(load, now()) < Infinity);
    if (shares.length === 0) throw deny("the load exceeds the local share");

    const waits = shares.map(({ resource }) => allowedWaitMs(this.cache.known(resource), timeoutMs));
    const deadline = began + Math.max(...waits);
    for (;;) {
      let retryAfterMs = Infinity;
      for (const { resource, limiter } of shares) {
        retryAfterMs = Math.min(retryAfterMs, limiter.waitMs(load, now()));
        if (retryAfterMs > 0) continue;
        const release = limiter.charge(load, now());
        return { resource, releaseLocal: (used) => release(used, now()) };
      }
      const message = `${name}: the cluster is unavailable and the local share is exhausted.`;
      if (timeoutMs === 0) throw new Rejected(message, { retryAfterMs });
      if (now() >= deadline) throw new WaitTimeout(message, { retryAfterMs });
      if (now() >= outage.until) return undefined;
      await sleep(Math.min(retryAfterMs, deadline - now(), outage.until - now()), signal);
    }
  }

  /** Returns this process's share of a resource, if its limits are known. */
  #share(resource: string, choice: Local) {
    const limits = this.#limits(resource, choice);
    if (!limits) return undefined;
    const limiter = this.#limiters.get(resource) ?? new LocalLimiter();
    this.#limiters.set(resource, limiter);
    limiter.resize(limits, choice.local);
    return { resource, limiter };
  }
}

/** Returns true if the quota stands for one that the resource learns from the provider. */
function isOpen({ feedback }: Resource, { kind, quota }: Limit): boolean {
  return feedback?.adaptive === true && kind === "rate" && quota >= OPEN_QUOTA;
}
