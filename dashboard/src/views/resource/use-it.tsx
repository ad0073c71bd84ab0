import type { Load, Resource } from "../../api/types.ts";
import { useTarget } from "../../live/cluster.ts";
import { Code } from "../../ui/parts.tsx";
import { curlAcquire, environment, exampleTenant, python, pythonWrap } from "../../words/snippets.ts";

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

export function UseIt({ resource }: { resource: Resource }) {
  const { name, limits, placement, prices, queue } = resource;
  const target = useTarget();
  const load = exampleLoad(resource, prices);
  const tenant = exampleTenant(resource.budgets);
  const countsTokens = Object.keys(limits).some((limit) => /^[io]?tp[md]$/.test(limit));
  return (
    <section class="card list" aria-label="Use it">
      <h2>Use it</h2>
      <Code label="Environment" text={environment(target, placement)} />
      {countsTokens && <Code label="Python, around an SDK" text={pythonWrap(name, limits, tenant)} />}
      <Code label="Python" text={python(name, load, tenant)} />
      <details>
        <summary>A shell script with curl, which retries and fails over</summary>
        <Code label="curl" text={curlAcquire(target, name, load, queue.max_wait_ms, tenant)} />
      </details>
    </section>
  );
}
