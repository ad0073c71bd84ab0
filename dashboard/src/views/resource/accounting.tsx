// The budgets, prices and usage retention of a resource or a template.

import type { Resource } from "../../api/types.ts";
import { resourceHref, usageHref } from "../../router.ts";
import { entryRange, entryText } from "../../words/budgets.ts";
import { plural } from "../../words/format.ts";
import { money } from "../../words/money.ts";

function Entries({ label, entries }: { label: string; entries: string[] }) {
  if (entries.length === 0) return null;
  return (
    <div>
      <dt>{label}</dt>
      {entries.map((entry) => {
        const { start, isPrefix } = entryRange(entry);
        return (
          <dd key={entry}>
            <a href={isPrefix ? usageHref({ budget: start }) : resourceHref(start)}>{entryText(entry)}</a>
          </dd>
        );
      })}
    </div>
  );
}

/** `prefix` selects the rows of the resource, or of the template's instances, on the Usage page. */
export function Accounting({ resource, prefix }: { resource: Resource; prefix: string }) {
  const { budgets = [], shadow_budgets: shadows = [], usage_days: days = 0 } = resource;
  const prices = Object.entries(resource.prices ?? {});
  if (budgets.length + shadows.length + prices.length === 0 && !days) return null;
  return (
    <section class="card list wide-list" aria-label="Budgets and usage">
      <h2>Budgets and usage</h2>
      <dl class="accounting break">
        <Entries label="Budgets" entries={budgets} />
        <Entries label="Shadow budgets, not enforced" entries={shadows} />
        {prices.length > 0 && (
          <div>
            <dt>Prices per million</dt>
            {prices.map(([name, price]) => (
              <dd key={name} class="num">
                {name === "one" ? "requests" : <code>{name}</code>} {money(price)}
              </dd>
            ))}
          </div>
        )}
        <div>
          <dt>Daily usage</dt>
          <dd>
            {days ? <a href={usageHref({ prefix })}>Kept for {plural(days, "day")}</a> : "Not recorded"}
          </dd>
        </div>
      </dl>
    </section>
  );
}
