// The remainder of each budget, a page at a time.

import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import type { Resource, ResourceStats } from "../../api/types.ts";
import {
  type BudgetRow,
  budgetsOf,
  type Definitions,
  type Position,
  readBudgets,
} from "../../live/budgets.ts";
import { type Loaded, useLoaded } from "../../live/loaded.ts";
import { resourceHref, showUsage } from "../../router.ts";
import { Pager } from "../../ui/pager.tsx";
import { Empty, Meter, Problem } from "../../ui/parts.tsx";
import { type BudgetRange, isShadow, rangesToList, remainderWords } from "../../words/budgets.ts";
import { count, duration } from "../../words/format.ts";
import { costWords, limitWords, periodWords } from "../../words/limits.ts";
import { unitsOf } from "../../words/money.ts";
import { isEncoded, searchedName, textOf } from "../../words/names.ts";
import type { UsageQuery } from "../../words/usage-query.ts";

function Remainder({ name, resource, stats }: { name: string; resource: Resource; stats: ResourceStats }) {
  const [limit, now] = [resource.limits[name], stats.limits[name]];
  if (!limit || !now) return null;
  const units = unitsOf(name, limit);
  const resetsIn = limit.period && stats.resets_in_ms?.[name];
  return (
    <div data-limit={name} title={`${units(now.used)} used; ${costWords(name, limit)}`}>
      <b class={now.remaining === 0 ? "num warn-text" : "num"}>{remainderWords(name, limit, now)}</b>
      <span class="why">
        {resetsIn == null
          ? limitWords(name, limit)
          : `${units(limit.quota)} ${periodWords(limit)}, resets in ${duration(resetsIn)}`}
      </span>
      <Meter ratio={now.utilization} label={`${name} used`} />
    </div>
  );
}

function Budget({ row, shadow }: { row: BudgetRow; shadow: boolean }) {
  return (
    <li class="break" data-budget={row.name}>
      <h3>
        {"reason" in row ? textOf(row.name) : <a href={resourceHref(row.name)}>{textOf(row.name)}</a>}{" "}
        {shadow && (
          <span class="tag" title="Charged, but not enforced">
            shadow
          </span>
        )}{" "}
        {"stats" in row && row.resource.regional_copies && (
          <span class="tag" title="The usage is the sum that all regions have reported">
            regional copies
          </span>
        )}{" "}
        {"stats" in row && row.stats.paused && <span class="tag">paused</span>}
      </h3>
      {"reason" in row ? (
        <p class="why">{row.reason}</p>
      ) : (
        Object.keys(row.resource.limits).map((name) => (
          <Remainder key={name} name={name} resource={row.resource} stats={row.stats} />
        ))
      )}
    </li>
  );
}

function BudgetList({
  ranges,
  search,
  definitions,
}: {
  ranges: BudgetRange[];
  search: string;
  definitions: Definitions;
}) {
  const [positions, setPositions] = useState<Position[]>([]);
  const read = (signal: AbortSignal) =>
    readBudgets(isEncoded(search) ? rangesToList(ranges, search) : [], positions.at(-1), signal);
  const { value: page, error, loading } = useLoaded(read, [ranges, positions]);
  const unreachable = [...new Set([...definitions.unreachable, ...(page?.unreachable ?? [])])];

  return (
    <>
      {error && <Problem text={error} />}
      {unreachable.length > 0 && (
        <Problem
          text={`The budgets of ${unreachable.join(", ")} may be missing: the region is unreachable.`}
        />
      )}
      {definitions.truncated && (
        <Problem
          text={`Budgets may be missing: only ${count(definitions.items.length)} resources and templates were searched. Filter by resource.`}
        />
      )}
      {page?.rows.length === 0 ? (
        <Empty title={search ? "No budget matches" : "No budgets found"}>
          <p>
            A budget caps a tenant across resources. A resource lists it in <code>budgets</code>, for example
            as <code>{"tenant:{lane}"}</code>.
          </p>
        </Empty>
      ) : (
        <ul class="budget-grid" aria-busy={loading}>
          {page?.rows.map((row) => (
            <Budget key={row.name} row={row} shadow={isShadow(ranges, row.name)} />
          ))}
        </ul>
      )}
      <Pager cursors={positions} next={page?.next ?? null} onChange={setPositions} />
    </>
  );
}

function Search({ query }: { query: UsageQuery }) {
  const [text, setText] = useState("");
  useLayoutEffect(() => setText(textOf(query.budget)), [query.budget]);
  const submit = (event: Event) => {
    event.preventDefault();
    showUsage({ ...query, budget: searchedName(text.trim()) });
  };
  return (
    <form class="head-actions" onSubmit={submit}>
      <input
        type="search"
        aria-label="Find a budget"
        placeholder="Name starts with"
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
      />
      <button type="submit" class="button">
        Find
      </button>
    </form>
  );
}

export function Budgets({ query, definitions }: { query: UsageQuery; definitions: Loaded<Definitions> }) {
  const { value, error } = definitions;
  const ranges = useMemo(() => (value ? budgetsOf(value, query) : []), [value, query.lane]);
  return (
    <section class="card list wide-list" aria-label="Budgets">
      <div class="section-head">
        <h2>Budgets</h2>
        <span class="muted">current period, including held leases, in name order</span>
        {ranges.length > 0 && <Search query={query} />}
      </div>
      {error && <Problem text={error} />}
      {!value && !error && <p class="note">Loading…</p>}
      {value && <BudgetList key={query.budget} ranges={ranges} search={query.budget} definitions={value} />}
    </section>
  );
}
