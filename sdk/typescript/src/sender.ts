/** Passes a request from one limited `fetch` to the next function, which may be another layer or reach a proxy. */

import type { Fetch } from "./fetch.js";
import { mayReachLayer, urlOf } from "./install.js";
import { type Marks, paidBy, sendMarked, track } from "./marks.js";
import { type Content, isStream } from "./providers/body.js";
import { sendPastProxy } from "./proxies.js";
import type { Settings } from "./settings.js";
import type { RequestOptions } from "./types.js";

/** The arguments of `fetch`. */
export interface Outgoing {
  input: Parameters<Fetch>[0];
  init: RequestInit;
  url: URL;
  /** The body, if it has been read. */
  content?: Content | undefined;
}

export class Sender {
  /** `marks` include the sending layer, but not its lease. */
  constructor(
    private readonly next: Fetch,
    private readonly settings: Settings,
    private readonly marks: Marks,
    private readonly options: RequestOptions,
  ) {}

  /** The budgets that outer leases of this cluster have charged, if one of them pays for the request. */
  get paid(): string[] | undefined {
    return paidBy(this.#outerLeases);
  }

  /** Returns true if an outer layer holds a lease of the resource. */
  isLeased(resource: string): boolean {
    return this.#outerLeases.some((lease) => lease.resource === resource);
  }

  get #outerLeases() {
    return this.marks.leases.filter(({ nodes }) => this.settings.sharesNode(nodes));
  }

  /** `lease` is that of the sending layer. */
  send(
    { input, init, url, content }: Outgoing,
    lease?: { resource: string; paid: readonly string[] | undefined },
  ): Promise<Response> {
    const { next, options } = this;
    const leases = [...this.marks.leases, ...(lease ? [{ ...lease, nodes: this.settings.urls }] : [])];
    const marks = { ...this.marks, leases };
    const request = requestIn(input);
    // The body of a `Request` can be sent only once.
    const body = init.body ?? (request?.body ? content : undefined);
    const send = (added?: Record<string, string>) => {
      const sent = added ? { ...withHeaders(input, init, added), ...(body && { body }) } : init;
      const start = () => sendMarked(next, input, sent, marks);
      return mayReachLayer(next, input) ? track(new URL(urlOf(input)).href, marks, start) : start();
    };
    const isRepeatable = body ? !isStream(body) : !request?.body;
    return sendPastProxy({ origin: url.origin, options, paid: paidBy(leases), isRepeatable, send });
  }
}

/** Returns the request with another body. */
export function withContent({ input, init, url }: Outgoing, content: Content): Outgoing {
  const headers = headersOf(input, init);
  headers.delete("content-length");
  const type = init.body instanceof Blob ? init.body.type : "";
  if (type && !headers.has("content-type")) headers.set("content-type", type);
  return { input, init: { ...init, headers, body: content }, url, content };
}

export function requestIn(input: Outgoing["input"]): Request | undefined {
  return typeof input === "object" && "url" in input ? input : undefined;
}

/** Returns a copy of a request's headers. */
export function headersOf(input: Outgoing["input"], init: RequestInit): Headers {
  return new Headers(init.headers ?? requestIn(input)?.headers);
}

function withHeaders(
  input: Outgoing["input"],
  init: RequestInit,
  added: Record<string, string>,
): RequestInit {
  const headers = headersOf(input, init);
  for (const [name, value] of Object.entries(added)) headers.set(name, value);
  return { ...init, headers };
}
