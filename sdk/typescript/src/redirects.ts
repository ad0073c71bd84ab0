/**
 * The redirects of a request to a proxy, by the rules of the Fetch standard.
 *
 * `fetch` would follow them itself, but would pass the `RateQueue-` headers on to any origin.
 */

import { isStream } from "./providers/body.js";

const STATUSES = [301, 302, 303, 307, 308];
const REDIRECTS_MAX = 20;
const OF_BODY = [
  "content-encoding",
  "content-language",
  "content-length",
  "content-location",
  "content-type",
];
const OF_ORIGIN = ["authorization", "cookie", "host", "proxy-authorization"];

/** A request, without the headers for the proxy. */
export interface Redirected {
  url: URL;
  method: string;
  headers: Headers;
  body: BodyInit | null;
}

export function isRedirect({ status, headers }: Response): boolean {
  return STATUSES.includes(status) && headers.has("location");
}

/** Returns the request that follows a redirect, after `count` earlier ones. Throws `TypeError` as `fetch` does. */
export function redirected(request: Redirected, response: Response, count: number): Redirected {
  const { status } = response;
  const url = new URL(response.headers.get("location") ?? "", request.url);
  if (count >= REDIRECTS_MAX) throw new TypeError("fetch failed: too many redirects");
  if (!/^https?:$/.test(url.protocol)) throw new TypeError(`fetch failed: a redirect to ${url.protocol}`);
  const headers = new Headers(request.headers);
  if (url.origin !== request.url.origin) for (const name of OF_ORIGIN) headers.delete(name);
  const becomesGet = status === 303 ? request.method !== "HEAD" : status < 303 && request.method === "POST";
  if (becomesGet) {
    for (const name of OF_BODY) headers.delete(name);
    return { url, method: "GET", headers, body: null };
  }
  if (request.body && isStream(request.body))
    throw new TypeError("fetch failed: a redirect needs the body again");
  return { ...request, url, headers };
}
