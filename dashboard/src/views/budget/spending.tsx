// A budget's charges in its current period: by day against the cap, by region and by resource.

import { useMemo, useState } from "preact/hooks";
import type { Limit, Resource, ResourceStats } from "../../api/types.ts";
import { clock } from "../../live/clock.ts";
import { useLoaded } from "../../live/loaded.ts";
import type { LoadedRole } from "../../live/role.ts";
import { type Charges, readCharges } from "../../live/spending.ts";
import { resourceHref, usageHref } from "../../router.ts";
import { OffsetPager } from "../../ui/pager.tsx";
import { Meter, Problem } from "../../ui/parts.tsx";
import { chartDays, sumOf } from "../../words/daily.ts";
import { type DayRange, dayOf, shortDay } from "../../words/days.ts";
import { count, moment } from "../../words/format.ts";
import { alignedMoney, money } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import {
  type Charge,
  mainLimit,
  measureOf,
  periodDays,
  runningTotals,
  sharesOf,
} from "../../words/spending.ts";
import type { Measure } from "../../words/usage-query.ts";
import { DayChart } from "../usage/day-chart.tsx";

const PAGE = 8;
const LABELS: Record<Measure, string> = { spend: "Spend", used: "Usage", leases: "Requests" };

interface SharesProps {
  charges: Charge[];
  by: "placement" | "resource";
  measure: Measure;
}

function Shares({ charges, by, measure }: SharesProps) {
  const [start, setStart] = useState(0);
  const shares = useMemo(() => sharesOf(charges, by, measure), [charges, measure]);
  const total = useMemo(() => Number(sumOf(charges)[measure]), [charges, measure]);
  const shown = shares.slice(start, start + PAGE);
  const format = measure === "spend" ? alignedMoney(shown.map(([, sum]) => sum)) : count;
  const title = by === "placement" ? "By region" : "By resource";
  return (
    <div>
      <table class="figures-table" aria-label={title}>
        <thead>
          <tr>
            <th>{title}</th>
            <th class="right">{LABELS[measure]}</th>
            <th class="bar">Share</th>
          </tr>
        </thead>
        <tbody>
          {shown.map(([name, sum]) => (
            <tr key={name}>
              <td class="main break">
                {by === "resource" ? <a href={resourceHref(name)}>{textOf(name)}</a> : name}
              </td>
              <td class="right num">{format(sum)}</td>
              <td class="bar">
                <Meter ratio={total ? Number(sum) / total : null} neutral />
              </td>
            </tr>
          ))}
        </tbody>
      </table>
      <OffsetPager start={start} size={PAGE} total={shares.length} onChange={setStart} />
    </div>
  );
}

function Figures({ charges, limit, range }: { charges: Charges; limit: Limit; range: DayRange }) {
  const measure = measureOf(limit) ?? "used";
  const days = chartDays([], range);
  const layers = useMemo(
    () => runningTotals(charges.daily, days, dayOf(clock.now()), measure),
    [charges, measure],
  );
  return (
    <>
      {days.length > 2 && layers.length > 0 && (
        <DayChart
          title={`${LABELS[measure]} so far, by day and region`}
          days={days}
          layers={layers}
          isMoney={measure === "spend"}
          cap={measureOf(limit) ? limit.quota : undefined}
        />
      )}
      <div class="shares">
        <Shares charges={charges.totals} by="placement" measure={measure} />
        <Shares charges={charges.totals} by="resource" measure={measure} />
      </div>
    </>
  );
}

/** Explains why the sum of the rows differs from the counter that the budget enforces. */
function Difference({ charges, limit, used }: { charges: Charges; limit: Limit; used: number | undefined }) {
  const measure = measureOf(limit);
  if (!measure || used === undefined) return null;
  const format = measure === "spend" ? money : count;
  const sum = format(sumOf(charges.totals)[measure] ?? 0n);
  if (sum === format(used)) return null;
  return (
    <p class="why">
      These rows add up to {sum}, while the budget now counts {format(used)}. The rows cover whole UTC days of
      the resources that name the budget today, without held leases, manual corrections or the charges since{" "}
      {moment(charges.readAt)}.
    </p>
  );
}

interface Props {
  budget: Resource;
  stats: ResourceStats | undefined;
  role: LoadedRole;
  /** Reloads the definitions, and with them the charges. */
  onRefresh: () => void;
}

export function Spending({ budget, stats, role: { sources, definitions }, onRefresh }: Props) {
  const [name, limit] = mainLimit(budget);
  const range = periodDays(limit, clock.now());
  const { value: charges, error } = useLoaded(
    async (signal) =>
      definitions.value && readCharges(budget.name, sources, definitions.value, range, signal),
    [definitions.value, range.from, range.to],
  );
  const failure = definitions.error || error;
  const selector = charges?.selectors.length === 1 ? charges.selectors[0] : {};
  return (
    <section class="card list wide-list breakdown" aria-label="Charges">
      <div class="section-head">
        <h2>
          {LABELS[measureOf(limit) ?? "used"]},{" "}
          {[...new Set([range.from, range.to])].map(shortDay).join(" to ")}
        </h2>
        {charges && (
          <span class="muted">
            running total of ended leases, in UTC days, as of {moment(charges.readAt)}
          </span>
        )}
        <div class="head-actions">
          <a class="button small" href={usageHref({ ...selector, ...range })}>
            Daily report
          </a>
          <button type="button" class="button small" onClick={onRefresh}>
            Refresh
          </button>
        </div>
      </div>
      {failure && <Problem text={failure} />}
      {!charges && !failure && <p class="muted">Loading…</p>}
      {charges?.totals.length === 0 && <p class="muted">No usage was found for these days.</p>}
      {charges && charges.totals.length > 0 && (
        <Figures key={charges.readAt} charges={charges} limit={limit} range={range} />
      )}
      {charges && <Difference charges={charges} limit={limit} used={stats?.limits[name]?.used} />}
      {charges?.gaps.map((gap) => (
        <p key={gap} class="warm break">
          {gap}
        </p>
      ))}
    </section>
  );
}
