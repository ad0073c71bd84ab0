import { NODE_URL } from "../../api/client.ts";
import type { Load, Resource } from "../../api/types.ts";
import { Code } from "../../ui/parts.tsx";
import { curlAcquire, python, pythonWrap } from "../../words/snippets.ts";

/**
 * Returns an example load for the resource: a number for each dimension that has a limit or a price, or
 * a single number.
 */
export function exampleLoad(resource: Pick<Resource, "limits">, prices: Resource["prices"] = {}): Load {
  const limits = Object.values(resource.limits);
  const priced = Object.keys(prices).filter((name) => !name.startsWith("cache_"));
  const dimensions = [...limits.map((limit) => limit.cost), ...priced].filter(
    (cost) => cost && cost !== "one" && cost !== "load",
  );
  if (dimensions.length > 0) return Object.fromEntries(dimensions.map((name) => [name, 100]));
  // A priced resource rejects a load that has no price.
  if (Object.keys(prices).length > 0 && prices.load === undefined) return 0;
  const weighed = limits.filter((limit) => limit.kind === "rate" && (limit.cost ?? "load") === "load");
  // A large quota suggests that the load counts something like tokens.
  const many =
    weighed.length > 0 &&
    weighed.every((limit) => (limit.overdraft ? limit.quota : (limit.burst ?? limit.quota)) >= 10_000);
  return many ? 2_000 : 1;
}

/** The snippets that use a resource. */
export function Snippets({
  name,
  limits,
  prices,
  waitMs,
}: Pick<Resource, "name" | "limits"> & { prices?: Resource["prices"]; waitMs: number }) {
  const load = exampleLoad({ limits }, prices);
  const countsTokens = Object.keys(limits).some((limit) => /^[io]?tp[md]$/.test(limit));
  return (
    <>
      {countsTokens && <Code label="Python, around an SDK" text={pythonWrap(NODE_URL, name, limits)} />}
      <Code label="Python" text={python(NODE_URL, name, load)} />
      <Code label="curl" text={curlAcquire(NODE_URL, name, load, waitMs)} />
    </>
  );
}

export function UseIt({ resource }: { resource: Resource }) {
  return (
    <section class="card list" aria-label="Use it">
      <h2>Use it</h2>
      <Snippets
        name={resource.name}
        limits={resource.limits}
        prices={resource.prices}
        waitMs={resource.queue.max_wait_ms}
      />
    </section>
  );
}
