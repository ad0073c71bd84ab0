import type { Definitions } from "../../live/budgets.ts";
import { usageHref } from "../../router.ts";
import { Code, Empty } from "../../ui/parts.tsx";
import type { UsageFilter } from "../../words/usage-query.ts";

/** Explains an empty report. */
export function NoUsage({ filter, definitions }: { filter: UsageFilter; definitions: Definitions | null }) {
  const { from, to, prefix, lane } = filter;
  const isRecorded = definitions?.items.some((resource) => resource.usage_days);
  return (
    <section class="card wide-list no-usage" aria-label="No usage">
      <Empty title={`No usage found from ${from} to ${to}`}>
        <p>
          A lease counts on the UTC day that it is released or expires, if its resource or template has{" "}
          <code>usage_days</code>. With <code>prices</code>, it has a spend and also counts in its month.
        </p>
        {(prefix || lane) && (
          <p>
            <a href={usageHref({ from, to })}>Show all resources and lanes</a>
          </p>
        )}
        {isRecorded === false && (
          <Code label="Keep 35 days of usage" text="ratequeue resource set NAME usage_days=35" />
        )}
      </Empty>
    </section>
  );
}
