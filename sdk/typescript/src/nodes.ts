import { Recent } from "./recent.js";
import { now } from "./time.js";

/** A node that did not respond is not accepted as a leader for this long. */
const SUSPECT_MS = 2000;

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

  constructor(readonly urls: readonly string[]) {
    this.#default = urls[0] as string;
  }

  first(subject: string): string {
    return this.#leaders.get(subject) ?? this.#default;
  }

  /** Records a leader. The scheme is ignored, because it differs while a cluster moves to TLS. */
  prefer(subject: string, leader: string | undefined): void {
    if (!leader || leader === this.#leaders.get(subject)) return;
    const url = this.urls.find((each) => address(each) === address(leader));
    if (url && now() >= (this.#suspectUntil.get(url) ?? 0)) this.#leaders.set(subject, url);
  }

  responded(url: string): void {
    this.#suspectUntil.delete(url);
  }

  /** Moves all subjects off a node that did not respond, so that only one request waits for it. */
  silent(url: string): void {
    this.#suspectUntil.set(url, now() + SUSPECT_MS);
    for (const [subject, leader] of [...this.#leaders]) {
      if (leader === url) this.#leaders.set(subject, this.#next(url));
    }
    if (this.#default === url) this.#default = this.#next(url);
  }

  /** Moves one subject to the next node, unless another request has moved it already. */
  skip(subject: string, url: string): void {
    if (this.first(subject) === url) this.#leaders.set(subject, this.#next(url));
  }

  #next(url: string): string {
    return this.urls[(this.urls.indexOf(url) + 1) % this.urls.length] as string;
  }
}

function address(url: string): string {
  return url.replace(/^\w+:\/\//, "").replace(/\/+$/, "");
}
