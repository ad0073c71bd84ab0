/** RateQueue's own errors as the responses of a limited `fetch`. */

import { PROVIDERS } from "./data.generated.js";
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
  if (error instanceof Blocked && error.retryAfterMs !== undefined) setDelay(headers, error.retryAfterMs);
  // Some SDKs show a program no headers.
  const body = { ...errorBody(provider, status, code, `RateQueue: ${error.message}`), budget: error.budget };
  return new Response(JSON.stringify(body), { status, headers });
}

/** Some SDKs ignore `x-should-retry`, and sleep for any `Retry-After`, even until a monthly budget resets. */
function setDelay(headers: Headers, delayMs: number): void {
  const seconds = String(Math.ceil(delayMs / 1000));
  headers.set("ratequeue-retry-after", seconds);
  if (delayMs > PROVIDERS.final_retry_after_max_ms) return;
  headers.set("retry-after", seconds);
  headers.set("retry-after-ms", String(Math.ceil(delayMs)));
}

/** RateQueue's own 401 or 404 becomes a 500, so that it is not mistaken for the provider's. */
function describe(error: RateQueueError): [status: number, code: string] {
  if (error instanceof Blocked) return [429, error instanceof Rejected ? "limit-exceeded" : "wait-timeout"];
  if (error instanceof Unavailable) return [503, "unavailable"];
  if (error.budget || error instanceof LoadTooLarge || error instanceof ConfigurationError)
    return [400, "bad-request"];
  return [500, "internal"];
}
