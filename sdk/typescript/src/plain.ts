/**
 * A request of an unknown API, whose load is 1, against a resource that counts tokens.
 *
 * Counted as one token, it would pass almost any limit. So it starts over with the profile that its URL suggests,
 * or fails. "A load of 1 against tokens" in `providers.md` has the rules.
 */

import { OPEN_QUOTA, PROVIDERS } from "./data.generated.js";
import { ConfigurationError } from "./errors.js";
import {
  acquire,
  type Context,
  exchangeOf,
  type Granted,
  type JobOptions,
  needsTokens,
  type Reject,
  type Route,
  run,
} from "./job.js";
import type { Resource } from "./types.js";

export interface PlainRequest {
  route: Route;
  /** Returns the route with the profile of `detect_for_tokens`. Undefined if the URL has none. */
  switched: (() => Route) | undefined;
  /** True if the request probably uses tokens. */
  mayUseTokens: boolean;
}

export function runPlain(context: Context, request: PlainRequest, options: JobOptions, reject: Reject) {
  const { route, switched, mayUseTokens } = request;
  const onError: Reject = (error) => {
    if (!needsTokens(route, error)) return reject(error);
    if (switched) return run(context, switched(), options, reject);
    error.message += ' The API of this URL is unknown: set the option provider, such as "openai", or load.';
    return reject(error);
  };
  return run(
    context,
    route,
    options,
    onError,
    mayUseTokens ? acquireOne(context, request, options) : undefined,
  );
}

/** Acquires the load of 1. A token limit accepts that, so this fails in the server's place. */
async function acquireOne(context: Context, { route, switched }: PlainRequest, options: JobOptions) {
  const { cache } = context;
  const { resource } = route;
  let granted: Granted | undefined;
  if (cache.known(resource)) void cache.refresh(resource);
  else {
    // A read can fail under an overload that the acquire outlasts, so it comes second.
    granted = await acquire(context, [route], options);
    if (!granted.lease.grant.releaseLocal) await cache.refresh(resource);
  }
  const limit = tokenLimit(cache.known(resource), switched !== undefined);
  if (limit === undefined) return granted ?? acquire(context, [route], options);

  if (granted) await exchangeOf(context, route, granted, options).skip();
  // The user may remove the limit in response.
  if (!switched) cache.expire(resource);
  const message = `${resource}: the limit ${limit} counts tokens, and this request would count as one. To accept that, set provider to "http".`;
  throw new ConfigurationError(message, { field: "load" });
}

function tokenLimit(view: Resource | undefined, includesOpen: boolean): string | undefined {
  return Object.entries(view?.limits ?? {}).find(
    ([name, { kind, cost = "load", quota }]) =>
      kind === "rate" &&
      cost === "load" &&
      (includesOpen || quota < OPEN_QUOTA) &&
      PROVIDERS.token_limits.some((start) => name.startsWith(start)),
  )?.[0];
}
