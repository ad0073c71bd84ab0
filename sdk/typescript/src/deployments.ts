/** Several deployments of one API, and the rewriting of a request from one to another. */

import { PROVIDERS } from "./data.generated.js";
import { ConfigurationError } from "./errors.js";
import { exampleOf } from "./placeholders.js";
import { checkOptions, checkTarget, isObject } from "./validate.js";

export interface Deployment {
  /** The part of a request's URL that differs between deployments. It may have a query. */
  baseURL: string;
  /** Credentials and other headers of this deployment. Optional for the one that the SDK addresses. */
  headers?: Readonly<Record<string, string>> | undefined;
}

/** Headers that identify an account, and so never go to another deployment. */
const ACCOUNT_HEADERS =
  "authorization cookie api-key x-api-key x-goog-api-key openai-organization openai-project".split(" ");

/** No list can name every credential, so isolation lets only these headers and parameters through. */
const SHARED = {
  header: new RegExp(`^(${PROVIDERS.pools.shared_headers})$`, "i"),
  parameter: new RegExp(`^(${PROVIDERS.pools.shared_parameters})$`, "i"),
};

/**
 * The address and the headers with which a member of a pool is called.
 * @internal
 */
export interface Destination {
  template: string;
  url: URL;
  /** The headers that the member sets itself. */
  own: ReadonlyMap<string, string>;
  /** All headers. They are copied on demand, because a request goes to few of its pool's members. */
  headers(): Headers;
}

/** @internal */
export class Member {
  readonly #base: URL;
  readonly #path: string;
  readonly #headers: ReadonlyMap<string, string>;
  readonly #origin: string;

  constructor(
    /** The resource name, which may contain `{model}` and `{lane}`. */
    readonly template: string,
    deployment: Deployment,
  ) {
    // No message quotes a value, which may be a credential.
    const invalid = (field: string, expected: string) =>
      new ConfigurationError(`Invalid ${field} of ${template}: expected ${expected}.`);
    if (!isObject(deployment)) throw invalid("deployment", "{ baseURL, headers }");
    checkOptions(deployment, ["baseURL", "headers"]);
    const { baseURL, headers = {} } = deployment;
    if (!URL.canParse(baseURL) || !/^https?:/i.test(baseURL))
      throw invalid("baseURL", "an HTTP or HTTPS URL");
    this.#base = new URL(baseURL);
    this.#origin = this.#base.origin;
    this.#path = this.#base.pathname.replace(/\/+$/, "");
    try {
      if (!Object.values(headers).every((value) => typeof value === "string")) throw new TypeError();
      this.#headers = new Map(new Headers(headers));
    } catch {
      throw invalid("headers", "header names with string values");
    }
  }

  get destination(): Destination {
    const url = new URL(this.#origin + this.#path + this.#base.search);
    url.searchParams.sort();
    return {
      template: this.template,
      url,
      own: this.#headers,
      headers: () => new Headers([...this.#headers]),
    };
  }

  /** Returns the length of the base URL's path if `url` is below it, and -1 otherwise. */
  match(url: URL): number {
    const isBelow = url.origin === this.#origin && `${url.pathname}/`.startsWith(`${this.#path}/`);
    return isBelow ? this.#path.length : -1;
  }

  /** Rewrites a request that was addressed to `source` for this deployment. */
  adopt(source: Member, url: URL, given: Headers, isolate = true): Destination {
    const isIsolated = isolate && source.#origin !== this.#origin;
    let headers: Headers | undefined;
    return {
      template: this.template,
      url: this.#adoptUrl(source, url, isIsolated),
      own: this.#headers,
      headers: () => (headers ??= this.#adoptHeaders(source, given, isIsolated)),
    };
  }

  #adoptUrl(source: Member, url: URL, isIsolated: boolean): URL {
    const target = new URL(this.#origin + this.#path + url.pathname.slice(source.#path.length) + url.search);
    if (!url.search && !this.#base.search) return target;
    const query = target.searchParams;
    if (source !== this) for (const name of ["key", ...source.#base.searchParams.keys()]) query.delete(name);
    if (isIsolated)
      for (const name of [...query.keys()]) if (!SHARED.parameter.test(name)) query.delete(name);
    for (const [name, value] of this.#base.searchParams) query.set(name, value);
    return target;
  }

  #adoptHeaders(source: Member, given: Headers, isIsolated: boolean): Headers {
    const headers = new Headers(given);
    if (source !== this)
      for (const name of [...ACCOUNT_HEADERS, "host", ...source.#headers.keys()]) headers.delete(name);
    if (isIsolated)
      for (const name of [...headers.keys()]) if (!SHARED.header.test(name)) headers.delete(name);
    for (const [name, value] of this.#headers) headers.set(name, value);
    return headers;
  }
}

/** @internal */
export function membersOf(pool: Readonly<Record<string, Deployment>>): Member[] {
  checkTarget(Object.keys(pool).map(exampleOf));
  const members = Object.entries(pool).map(([name, deployment]) => new Member(name, deployment));
  checkDistinct(members.map(({ destination }) => destination));
  return members;
}

/**
 * Throws `ConfigurationError` if two members would get the same request.
 * @internal
 */
export function checkDistinct(destinations: readonly Destination[]): void {
  for (const [index, each] of destinations.entries()) {
    const twin = destinations.find((other, at) => at < index && areSame(other, each));
    if (!twin) continue;
    throw new ConfigurationError(
      `The deployments ${twin.template} and ${each.template} have the same URL and credentials. A pool does not change ` +
        "a request's model, so it would call one and bill the other. Use your framework's fallback for another model.",
    );
  }
}

function areSame(a: Destination, b: Destination): boolean {
  if (a.url.href !== b.url.href) return false;
  for (const [name, value] of a.own) if ((b.own.get(name) ?? value) !== value) return false;
  return JSON.stringify([...a.headers()]) === JSON.stringify([...b.headers()]);
}

/**
 * Returns the member with the longest base URL that a request is below.
 * @internal
 */
export function addressed(members: readonly Member[], url: URL): Member {
  const longest = Math.max(0, ...members.map((member) => member.match(url)));
  const member = members.find((each) => each.match(url) === longest);
  if (member) return member;
  throw new ConfigurationError(`${url.origin}${url.pathname} is not below the baseURL of any deployment.`);
}
