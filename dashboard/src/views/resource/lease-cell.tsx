import type { ComponentChildren } from "preact";
import type { Lease } from "../../api/types.ts";
import { shortId } from "../../words/format.ts";
import { money } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";

/** Returns the lane, spend, exceeded shadow budgets, pool and metadata of a lease, as text only. */
export function tagsOf(lease: Lease): [key: string, value: string][] {
  const tags = Object.entries(lease.metadata ?? {});
  if (lease.any_of) tags.unshift(["any of", lease.any_of.map(textOf).join(", ")]);
  if (lease.over_budget?.length) tags.unshift(["over budget", lease.over_budget.map(textOf).join(", ")]);
  if (lease.spend != null) tags.unshift(["spend", money(lease.spend)]);
  if (lease.lane) tags.unshift(["lane", textOf(lease.lane)]);
  return tags;
}

/** The main cell of a lease's row: its id, a remark and its tags. */
export function LeaseCell({ lease, children }: { lease: Lease; children: ComponentChildren }) {
  const tags = tagsOf(lease);
  const own = tags.length - Object.keys(lease.metadata ?? {}).length;
  return (
    <td class="main">
      <div class="lease">
        <code title={lease.id}>{shortId(lease.id)}</code>
        <span class="why">{children}</span>
        <span class="metadata">
          {tags.map(([key, value], i) => (
            <span key={i} class={i < own ? "tag own" : "tag"} title={`${key}: ${value}`}>
              <bdi class="muted">{key}</bdi> <bdi>{value}</bdi>
            </span>
          ))}
        </span>
      </div>
    </td>
  );
}
