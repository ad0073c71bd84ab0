/** RateQueue's own errors as the responses of a limited `fetch`. */

import {
  Blocked,
  ConfigurationError,
  LoadTooLarge,
  type RateQueueError,
  Rejected,
  Unavailable,
} from "./errors.js";
import { errorBody, type Provider } from "./providers/profile.js";

/** Reports a RateQueue error in the provider's format, so that the SDK raises it once with its cause. */
export function rejection(provider: Provider, error: RateQueueError): Response {
  const [status, fallbackCode] = describe(error);
  const code = error.code ?? fallbackCode;
  const headers = new Headers({ "content-type": "application/json", "x-should-retry": "false" });
  headers.set("ratequeue-error", encodeURIComponent(code));
  if (error.budget && /^[!-~]+$/.test(error.budget)) headers.set("ratequeue-budget", error.budget);
  if (error instanceof Blocked && error.retryAfterMs !== undefined) {
    headers.set("retry-after", String(Math.ceil(error.retryAfterMs / 1000)));
  }
  return new Response(errorBody(provider, status, code, `RateQueue: ${error.message}`), { status, headers });
}

/** RateQueue's own 401 or 404 becomes a 500, so that it is not mistaken for the provider's. */
function describe(error: RateQueueError): [status: number, code: string] {
  if (error instanceof Blocked) return [429, error instanceof Rejected ? "limit-exceeded" : "wait-timeout"];
  if (error instanceof Unavailable) return [503, "unavailable"];
  if (error.budget || error instanceof LoadTooLarge || error instanceof ConfigurationError)
    return [400, "bad-request"];
  return [500, "internal"];
}
