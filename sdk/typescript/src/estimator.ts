/** The estimated loads of a client's requests, from what it knows about each resource. */

import type { Terms } from "./acquire.js";
import type { LoadTooLarge } from "./errors.js";
import type { Tokens } from "./providers/caps.js";
import { Estimates } from "./providers/estimates.js";
import { reserve } from "./providers/maximum.js";
import type { Endpoint, Prompt } from "./providers/request.js";
import { termsOf, widest } from "./providers/terms.js";
import type { PaidWork } from "./providers/work.js";
import { Recent } from "./recent.js";
import type { ResourceCache } from "./resource-cache.js";
import type { Load } from "./types.js";
import { total } from "./validate.js";

/** A request to the deployment behind one resource. */
export interface Candidate {
  resource: string;
  endpoint: Endpoint;
  prompt: Prompt | undefined;
  work: PaidWork | undefined;
}

export class Estimator {
  readonly #estimates = new Recent<Estimates>();

  constructor(private readonly cache: ResourceCache) {}

  of(resource: string): Estimates {
    const estimates = this.#estimates.get(resource) ?? new Estimates();
    this.#estimates.set(resource, estimates);
    return estimates;
  }

  /** Returns the largest of the candidates' loads, because any of them may grant the lease. */
  load(candidates: readonly Candidate[], isCautious = true): Load {
    const loads = candidates.map(({ resource, endpoint, prompt }): Load => {
      if (prompt) return this.of(resource).load(endpoint, prompt, this.cache.known(resource), isCautious);
      return endpoint.format ? {} : 1;
    });
    return loads.reduce((largest, load) => (total(load) > total(largest) ? load : largest));
  }

  /** Returns the earmark and the required prices of an acquire. `lane` is encoded. */
  terms(candidates: readonly Candidate[], load: Load, isEstimate: boolean, lane: string): Terms {
    return widest(
      candidates.map(({ resource, endpoint, prompt, work }) =>
        termsOf({ resource, endpoint, prompt, work, estimates: this.of(resource), load, isEstimate }, lane),
      ),
    );
  }

  /** Returns a smaller load, if this one reserves the maximum only because a resource was unknown. */
  withoutCaution(candidates: readonly Candidate[], load: Load): Load | undefined {
    const lower = this.load(candidates, false);
    return isTokens(load) && isTokens(lower) && lower.output < load.output ? lower : undefined;
  }

  /** Returns true if the request can generate more than its estimate. */
  mayReserve(candidates: readonly Candidate[], estimate: Load): boolean {
    return isTokens(estimate) && maximumOf(candidates) > estimate.output;
  }

  /** Returns a load that reserves more of the maximum output than the estimate does, if a resource needs that. */
  withMaximum(candidates: readonly Candidate[], estimate: Load): Load | undefined {
    if (!isTokens(estimate)) return undefined;
    const views = candidates
      .map(({ resource }) => this.cache.known(resource))
      .filter((view) => view !== undefined);
    const reserved = reserve(estimate, maximumOf(candidates), views);
    return reserved.output > estimate.output ? reserved : undefined;
  }

  /** Finds the capacity that a load exceeded. Returns the new load if that is smaller. */
  async lower(candidates: readonly Candidate[], load: Load, error: LoadTooLarge): Promise<Load | undefined> {
    if (!isTokens(load)) return undefined;
    const reads = candidates.map(async ({ resource }) => {
      this.cache.expire(resource);
      await this.cache.refresh(resource);
      if (!this.cache.known(resource)) this.of(resource).noteRejection(error, load);
    });
    await Promise.all(reads);
    const lower = this.load(candidates);
    return isTokens(lower) && (lower.input < load.input || lower.output < load.output) ? lower : undefined;
  }
}

function maximumOf([first]: readonly Candidate[]): number {
  return first?.endpoint.kind === "generate" ? (first.prompt?.maximum ?? 0) : 0;
}

function isTokens(load: Load): load is Tokens {
  return typeof load === "object" && "input" in load && "output" in load;
}
