import { Recent } from "./recent.js";
import { now } from "./time.js";

/** A suspect node is probed this often while responses name it as the leader. */
const SUSPECT_PROBE_MS = 2000;
/** After a failover, the first URLs are probed this often. They may be in a nearer region. */
const FAILBACK_MS = 20_000;

/**
 * Selects the node to contact first about a subject: a resource, or the group of a lease.
 *
 * Each region has its own leader, so leaders are tracked per subject. A leader that is not among
 * the configured URLs is ignored, which keeps the API key from going to any other address.
 *
 * A node that fails to respond is *suspect* until it responds to a later request or is ready. It gets
 * a request only after the other nodes have failed. A node that also fails a health check is
 * *unreachable*, and comes last.
 */
export class Nodes {
  readonly #leaders = new Recent<string>();
  readonly #suspects = new Map<string, { failedAt: number; probeAt: number }>();
  readonly #reachedAt = new Map<string, number>();
  readonly #unreachableAt = new Map<string, number>();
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

  /** Records a leader, unless it is suspect. */
  prefer(subject: string, leader: string | undefined, askedAt = Infinity): void {
    if (!leader || askedAt < this.#failedBackAt || leader === this.#leaders.get(subject)) return;
    const url = this.#find(leader);
    if (url && !this.#suspects.has(url)) this.#leaders.set(subject, url);
  }

  /** Records a response. Only a request that was sent after the node's last failure shows a recovery. */
  responded(url: string, sentAt: number): void {
    this.reachable(url);
    if (sentAt >= (this.#suspects.get(url)?.failedAt ?? Infinity)) this.#suspects.delete(url);
  }

  reachable(url: string): void {
    this.#reachedAt.set(url, now());
    this.#unreachableAt.delete(url);
  }

  /** Records a failed health check, unless the node has responded to another request meanwhile. */
  unreachable(url: string, sentAt: number): void {
    if ((this.#reachedAt.get(url) ?? -Infinity) >= sentAt) return;
    this.#unreachableAt.set(url, now());
    this.silent(url);
  }

  /** The time of the oldest failed health check if all nodes are unreachable, and otherwise `-Infinity`. */
  get allUnreachableAt(): number {
    return Math.min(...this.urls.map((url) => this.#unreachableAt.get(url) ?? -Infinity));
  }

  /** Moves all subjects off a node that did not respond, so that only one request waits for it. */
  silent(url: string): void {
    this.#suspects.set(url, { failedAt: now(), probeAt: now() + SUSPECT_PROBE_MS });
    this.#probeAt ??= now() + FAILBACK_MS;
    const next = this.#next(url, () => true);
    for (const [subject, leader] of [...this.#leaders]) {
      if (leader === url) this.#leaders.set(subject, next);
    }
    if (this.#default === url) this.#default = next;
  }

  /** Moves one subject to the next node, unless another request has moved it already. */
  skip(subject: string, url: string, untried: ReadonlySet<string>): void {
    this.#probeAt ??= now() + FAILBACK_MS;
    const next = this.#next(url, (each) => each !== url && untried.has(each));
    if (this.first(subject) === url) this.#leaders.set(subject, next);
  }

  /** Returns the URL of a leader if it is suspect and its probe is due, and then schedules the next probe. */
  claimSuspect(leader: string | undefined): string | undefined {
    const url = leader && this.#suspects.size > 0 ? this.#find(leader) : undefined;
    const suspect = url && this.#suspects.get(url);
    if (!suspect || now() < suspect.probeAt) return undefined;
    suspect.probeAt = now() + SUSPECT_PROBE_MS;
    return url;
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

  /** Returns the URL of a leader. The scheme is ignored, because it differs while a cluster moves to TLS. */
  #find(leader: string): string | undefined {
    return this.urls.find((each) => address(each) === address(leader));
  }

  /** Returns the next of the healthiest candidates, or the next node if there is no candidate. */
  #next(url: string, isCandidate: (url: string) => boolean): string {
    const start = this.urls.indexOf(url) + 1;
    const ring = [...this.urls.slice(start), ...this.urls.slice(0, start)];
    const rank = (each: string) => Number(this.#suspects.has(each)) + Number(this.#unreachableAt.has(each));
    return (ring.filter(isCandidate).sort((a, b) => rank(a) - rank(b))[0] ?? ring[0]) as string;
  }
}

function address(url: string): string {
  return url.replace(/^\w+:\/\//, "").replace(/\/+$/, "");
}
