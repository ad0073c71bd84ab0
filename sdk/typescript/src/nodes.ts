import { Recent } from "./recent.js";
import { now } from "./time.js";

/** A node that did not respond is not accepted as a leader for this long. */
const SUSPECT_MS = 2000;
/** After a failover, the first URLs are probed this often. They may be in a nearer region. */
const FAILBACK_MS = 20_000;

/**
 * Selects the node to contact first about a subject: a resource, or the group of a lease.
 *
 * Each region has its own leader, so leaders are tracked per subject. A leader that is not among
 * the configured URLs is ignored, which keeps the API key from going to any other address.
 */
export class Nodes {
  readonly #leaders = new Recent<string>();
  readonly #suspectUntil = new Map<string, number>();
  #default: string;
  /** The time of the next probe, from a failover until the first URL works again. */
  #probeAt: number | undefined;
  #failedBackAt = -Infinity;

  constructor(readonly urls: readonly string[]) {
    this.#default = urls[0] as string;
  }

  first(subject: string): string {
    return this.#leaders.get(subject) ?? this.#default;
  }

  /** Records a leader. The scheme is ignored, because it differs while a cluster moves to TLS. */
  prefer(subject: string, leader: string | undefined, askedAt = Infinity): void {
    if (!leader || askedAt < this.#failedBackAt || leader === this.#leaders.get(subject)) return;
    const url = this.urls.find((each) => address(each) === address(leader));
    if (url && now() >= (this.#suspectUntil.get(url) ?? 0)) this.#leaders.set(subject, url);
  }

  responded(url: string): void {
    this.#suspectUntil.delete(url);
  }

  /** Moves all subjects off a node that did not respond, so that only one request waits for it. */
  silent(url: string): void {
    this.#suspectUntil.set(url, now() + SUSPECT_MS);
    this.#probeAt ??= now() + FAILBACK_MS;
    for (const [subject, leader] of [...this.#leaders]) {
      if (leader === url) this.#leaders.set(subject, this.#next(url));
    }
    if (this.#default === url) this.#default = this.#next(url);
  }

  /** Moves one subject to the next node, unless another request has moved it already. */
  skip(subject: string, url: string): void {
    this.#probeAt ??= now() + FAILBACK_MS;
    if (this.first(subject) === url) this.#leaders.set(subject, this.#next(url));
  }

  /** Returns true if a probe is due, and then schedules the next one. */
  claimProbe(): boolean {
    if (this.#probeAt === undefined || this.urls.length === 1 || now() < this.#probeAt) return false;
    this.#probeAt = now() + FAILBACK_MS;
    return true;
  }

  /** Starts over from a node. The leaders go too, because another region names its own for fast grants. */
  failBack(url: string): void {
    this.#default = url;
    this.#failedBackAt = now();
    this.#leaders.clear();
    if (url === this.urls[0]) this.#probeAt = undefined;
  }

  #next(url: string): string {
    return this.urls[(this.urls.indexOf(url) + 1) % this.urls.length] as string;
  }
}

function address(url: string): string {
  return url.replace(/^\w+:\/\//, "").replace(/\/+$/, "");
}
