// The usage by lane, resource or day, a page at a time.

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import type { DailyUsage } from "../../api/types.ts";
import { resourceHref, showUsage, usageHref } from "../../router.ts";
import { OffsetPager } from "../../ui/pager.tsx";
import { type Choice, Figure, Meter, Segments } from "../../ui/parts.tsx";
import {
  dimensionWords,
  estimateWords,
  type Group,
  groupRows,
  OVERFLOW,
  type Sum,
  unpricedWords,
} from "../../words/daily.ts";
import { count } from "../../words/format.ts";
import { alignedMoney } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import type { Grouping, Measure, UsageQuery } from "../../words/usage-query.ts";

const PAGE = 15;
const HEADS = { lane: "Lane", resource: "Resource", day: "Day" };
const SHARES: Record<Measure, string> = {
  spend: "Share of spend",
  used: "Share of usage",
  leases: "Share of leases",
};
const GROUPINGS: Choice<Grouping>[] = [
  { value: "both", label: "Lane and resource" },
  { value: "lane", label: "Lane" },
  { value: "resource", label: "Resource" },
  { value: "day", label: "Day" },
];

type Column = keyof typeof HEADS;

interface Props {
  total: Sum;
  measure: Measure;
  query: UsageQuery;
}

/** A resource links to its page. A lane or a day narrows the report. */
function Name({ column, name, query }: { column: Column; name: string; query: UsageQuery }) {
  if (name === OVERFLOW) return <>{name}</>;
  const narrowed = column === "lane" ? { lane: name } : { from: name, to: name };
  const href = column === "resource" ? resourceHref(name) : usageHref({ ...query, ...narrowed, by: "" });
  return <a href={href}>{textOf(name)}</a>;
}

interface RowProps extends Props {
  group: Group;
  columns: Column[];
  money: ReturnType<typeof alignedMoney>;
}

function Row({ group, columns, money, total, measure, query }: RowProps) {
  const [part, whole] = [group[measure], total[measure]];
  const unpriced = unpricedWords(group.rows);
  return (
    <tr data-usage={group.key}>
      {columns.map((column) => (
        <td key={column} class="main break">
          <Name column={column} name={group.rows[0][column]} query={query} />
        </td>
      ))}
      <td class="rest muted break">
        {dimensionWords(group.rows)}
        {unpriced && <div data-unpriced>No price for {unpriced}</div>}
      </td>
      <Figure label="Used" text={count(group.used)} />
      <Figure label="Leases" text={count(group.leases)} />
      {total.estimated > 0 && <Figure label="Estimated" text={count(group.estimated)} />}
      {total.spend !== null && (
        <td class="right num" data-label="Spend" title={group.spend === null ? "No prices" : undefined}>
          {money(group.spend)}
        </td>
      )}
      {total.estimatedSpend !== 0n && <Figure label="Estimated spend" text={estimateWords(group, money)} />}
      <td class="bar">
        <Meter ratio={part !== null && whole ? Number(part) / Number(whole) : null} neutral />
      </td>
    </tr>
  );
}

export function UsageTable({
  rows,
  children,
  ...props
}: Props & { rows: DailyUsage[]; children: ComponentChildren }) {
  const { total, measure, query } = props;
  const by = query.by || "both";
  const columns: Column[] = by === "both" ? ["lane", "resource"] : [by];
  const groups = useMemo(() => groupRows(rows, by, measure), [rows, by, measure]);
  const [start, setStart] = useState(0);
  useLayoutEffect(() => setStart(0), [groups]);
  const shown = groups.slice(start, start + PAGE);
  const money = alignedMoney(shown.flatMap((group) => [group.spend, group.estimatedSpend]));

  return (
    <section class="card list wide-list breakdown" aria-label="Breakdown">
      <div class="section-head">
        <h2>Breakdown</h2>
        <Segments
          name="by"
          label="Group by"
          value={by}
          choices={GROUPINGS}
          onChange={(by) => showUsage({ ...query, by })}
        />
        <span class="grow" />
        <OffsetPager start={start} size={PAGE} total={groups.length} onChange={setStart} />
        {children}
      </div>
      <table class="stack figures-table">
        <thead>
          <tr>
            {columns.map((column) => (
              <th key={column}>{HEADS[column]}</th>
            ))}
            <th>Dimensions</th>
            <th class="right">Used</th>
            <th class="right">Leases</th>
            {total.estimated > 0 && <th class="right">Estimated</th>}
            {total.spend !== null && <th class="right">Spend</th>}
            {total.estimatedSpend !== 0n && <th class="right">Estimated spend</th>}
            <th class="bar">{SHARES[measure]}</th>
          </tr>
        </thead>
        <tbody>
          {shown.map((group) => (
            <Row key={group.key} group={group} columns={columns} money={money} {...props} />
          ))}
        </tbody>
      </table>
      {total.estimated > 0 && (
        <p class="why">
          A lease is estimated if some of its usage was not reported, or had no price of its own. Only that
          part of its spend is an estimate.
        </p>
      )}
      {rows.some((row) => row.resource === OVERFLOW) && (
        <p class="why">{OVERFLOW} is usage that arrived while the server held its maximum number of rows.</p>
      )}
    </section>
  );
}
