/** Passes a request from one limited `fetch` to the next function, which may be another layer or reach a proxy. */

import type { Fetch } from "./fetch.js";
import { mayReachLayer } from "./install.js";
import { choosePayer, type Marks, type OuterLease, paidBy, sendMarked, track } from "./marks.js";
import { discardBody } from "./pass-through.js";
import { type Content, isStream } from "./providers/body.js";
import { sendPastProxy } from "./proxies.js";
import { isRedirect, redirected } from "./redirects.js";
import type { Settings } from "./settings.js";
import type { RequestOptions } from "./types.js";
import { admit, restoringMarks } from "./undici/index.js";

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
    private readonly isDerived: boolean,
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
  send(outgoing: Outgoing, lease?: Omit<OuterLease, "nodes">): Promise<Response> {
    if (lease) choosePayer(this.#outerLeases, lease);
    const leases = [...this.marks.leases, ...(lease ? [{ ...lease, nodes: this.settings.urls }] : [])];
    const marks = { ...this.marks, leases };
    return this.settings.isOff ? passOn(this.next, outgoing, marks) : this.#sendHop(outgoing, marks, 0);
  }

  /** `redirects` is the number that this object has followed so far. */
  #sendHop(outgoing: Outgoing, marks: Marks, redirects: number): Promise<Response> {
    const { input, init, url, content } = outgoing;
    const request = requestIn(input);
    // The body of a `Request` can be sent only once.
    const body = init.body ?? (request?.body ? content : undefined);
    const isRepeatable = body ? !isStream(body) : !request?.body;
    const send = (added?: Record<string, string>) =>
      added && Object.keys(added).length > 0
        ? this.#sendToProxy({ input, init: { ...init, ...(body && { body }) }, url }, added, marks, redirects)
        : passOn(this.next, outgoing, marks);
    const { options, isDerived } = this;
    return sendPastProxy({
      origin: url.origin,
      options,
      leases: marks.leases,
      isDerived,
      isRepeatable,
      send,
    });
  }

  /** Sends a request with headers that must not follow a redirect to another origin. */
  async #sendToProxy(
    { input, init, url }: Outgoing,
    added: Record<string, string>,
    marks: Marks,
    redirects: number,
  ): Promise<Response> {
    const request = requestIn(input);
    const sent = withHeaders(input, init, added);
    const pass = (fields: RequestInit) => passOn(this.next, { input, init: fields, url }, marks);
    if ((init.redirect ?? request?.redirect ?? "follow") !== "follow") return pass(sent);
    const spare = !init.body && request?.body ? request.clone() : undefined;
    const response = await pass({ ...sent, redirect: "manual" });
    if (!isRedirect(response)) return response;
    discardBody(response);

    const method = methodOf(input, init);
    const body = init.body ?? (await spare?.arrayBuffer()) ?? null;
    const next = redirected({ url, method, headers: headersOf(input, init), body }, response, redirects);
    const { url: to, ...fields } = next;
    const signal = init.signal ?? request?.signal ?? null;
    const hop = { input: to.href, init: { ...init, ...fields, signal }, url: to };
    const last = await this.#sendHop(hop, marks, redirects + 1);
    return Object.defineProperty(last, "redirected", { value: true, configurable: true });
  }
}

/** Calls the next function, such that the layers below it find the request's marks. */
export function passOn(next: Fetch, { input, init, url }: Outgoing, given: Marks): Promise<Response> {
  return admit(url, given, (marks) => {
    if (!mayReachLayer(next, input)) return sendMarked(next, input, init, marks);
    const wrapper = (_: unknown, marked: RequestInit) => next(input, restoringMarks(marked, url.href, marks));
    return track(url.href, marks, () => sendMarked(wrapper, input, init, marks));
  });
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

export function methodOf(input: Outgoing["input"], init: RequestInit): string {
  return (init.method ?? requestIn(input)?.method ?? "GET").toUpperCase();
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
