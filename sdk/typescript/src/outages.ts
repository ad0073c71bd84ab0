import type { Unavailable } from "./errors.js";
import type { Nodes } from "./nodes.js";
import { Recent } from "./recent.js";
import { now } from "./time.js";

/** After a failed acquire, the fallback applies immediately for this long. */
const DOWN_MS = 5000;

export interface Outage {
  until: number;
  error: Unavailable;
}

/** The recent failures of acquires. A failure covers its resource, or all resources if no node is reachable. */
export class Outages {
  readonly #byName = new Recent<Outage>();
  #last: Outage | undefined;

  constructor(private readonly nodes: Nodes) {}

  /** The current outage of all resources. */
  get total(): Outage | undefined {
    const last = current(this.#last);
    return last && now() < this.nodes.allUnreachableAt + DOWN_MS ? last : undefined;
  }

  /** Returns the current outage of a resource or pool. */
  of(name: string, isCoveredByTotal = () => true): Outage | undefined {
    const { total } = this;
    return total && isCoveredByTotal() ? total : current(this.#byName.get(name));
  }

  record(name: string, error: Unavailable): Outage {
    this.#last = { until: now() + DOWN_MS, error };
    this.#byName.set(name, this.#last);
    return this.#last;
  }
}

function current(outage: Outage | undefined): Outage | undefined {
  return outage && now() < outage.until ? outage : undefined;
}
