/**
 * The priced leases of `rq.acquire` whose callback or `await using` block the current code runs in.
 *
 * A limited request of the same resource would be billed once more there, so it fails.
 */

import * as asyncHooks from "node:async_hooks";
import process from "node:process";
import { ConfigurationError } from "./errors.js";
import type { Holder } from "./holder.js";
import { processWide } from "./process-wide.js";
import type { Settings } from "./settings.js";
import { IS_WORKERD } from "./workerd.js";

/** From this version, Node.js follows the asynchronous context without hooks on promises. */
const NODE_WITHOUT_HOOKS = 24;
const NEEDS_HOOKS = Number.parseInt(process.versions.node, 10) < NODE_WITHOUT_HOOKS;

const blocks = processWide("blocks", () => ({
  held: new asyncHooks.AsyncLocalStorage<readonly Holder[]>(),
  hasLimitedFetch: false,
}));

/** Notes that the process limits requests. No other process pays for following `await using` blocks. */
export function noteLimitedFetch(): void {
  blocks.hasLimitedFetch = true;
}

/** Runs the callback of an acquire. */
export function runInBlock<T>(holder: Holder, work: () => T): T {
  return isPriced(holder) ? blocks.held.run(heldWith(holder), work) : work();
}

/** Enables the hooks before the application awaits its lease, because `enterBlock` needs them for that `await`. */
export function expectBlock(): void {
  if (blocks.hasLimitedFetch && NEEDS_HOOKS) blocks.held.run([], () => {});
}

/** Makes the rest of the calling async function the lease's block, until the lease is released. */
export function enterBlock(holder: Holder): void {
  // workerd has no `enterWith`.
  if (IS_WORKERD || !blocks.hasLimitedFetch || !isPriced(holder)) return;
  // Any other resource is shared with unrelated code.
  if (NEEDS_HOOKS && !(asyncHooks.executionAsyncResource() instanceof Promise)) return;
  blocks.held.enterWith(heldWith(holder));
}

/** Throws `ConfigurationError` inside the block of a priced lease of this resource. */
export function checkOutsideBlock(settings: Settings, resource: string): void {
  const isSame = ({ grant, cluster, releasing }: Holder) =>
    !releasing && grant.view.resource === resource && settings.sharesNode(cluster.settings.urls);
  if (!blocks.held.getStore()?.some(isSame)) return;
  throw new ConfigurationError(
    `${resource}: the request runs inside an acquire of its own resource, so it would be billed twice. ` +
      "Remove the acquire, or send the request without rq.install and rq.fetch.",
  );
}

function isPriced({ grant }: Holder): boolean {
  return grant.view.spend !== undefined;
}

function heldWith(holder: Holder): Holder[] {
  return [...(blocks.held.getStore() ?? []).filter(({ releasing }) => !releasing), holder];
}
