// Reads the rows of usage, and shows their totals, chart and table.

import { useMemo, useState } from "preact/hooks";
import { readPages } from "../../api/pages.ts";
import type { DailyUsage } from "../../api/types.ts";
import type { Definitions } from "../../live/budgets.ts";
import { useLoaded } from "../../live/loaded.ts";
import { showUsage } from "../../router.ts";
import { Problem, Segments } from "../../ui/parts.tsx";
import { chartDays, chartLayers, estimateWords, type Sum, sumOf } from "../../words/daily.ts";
import { count, plural } from "../../words/format.ts";
import { money } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import { withoutUsage } from "../../words/role.ts";
import type { Measure, UsageFilter, UsageQuery } from "../../words/usage-query.ts";
import { DayChart } from "./day-chart.tsx";
import { ExportButton } from "./export.tsx";
import { gapsOf, type Usage } from "./gaps.ts";
import { NoUsage } from "./no-usage.tsx";
import { UsageTable } from "./table.tsx";

/** 100,000 rows: a month of 1,000 lanes on three resources. */
const PAGES_MAX = 100;
const LABELS: Record<Measure, string> = { spend: "Spend", used: "Used", leases: "Leases" };

interface Props {
  query: UsageQuery;
  filter: UsageFilter;
}

function totalWords(total: Sum, measure: Measure): string {
  return (measure === "spend" ? money : count)(total[measure] ?? 0n);
}

function Totals({ total, measures, partial }: { total: Sum; measures: Measure[]; partial: boolean }) {
  return (
    <dl class="totals">
      {measures.map((measure) => (
        <div key={measure}>
          <dt>{LABELS[measure]}</dt>
          <dd data-total={measure}>
            {partial && "at least "}
            {totalWords(total, measure)}
          </dd>
        </div>
      ))}
      {total.estimatedSpend !== 0n && (
        <div>
          <dt>Estimated spend</dt>
          <dd data-total="estimated">{estimateWords(total)}</dd>
        </div>
      )}
    </dl>
  );
}

function Figures({
  query,
  filter,
  usage,
  scope,
}: Props & { usage: Usage; scope: string[] | null | undefined }) {
  const { totals, daily } = usage;
  const rows = totals.items;
  const total = useMemo(() => sumOf(rows), [rows]);
  const measures: [Measure, ...Measure[]] =
    total.spend === null ? ["used", "leases"] : ["spend", "used", "leases"];
  const measure = measures.find((each) => each === query.show) ?? measures[0];
  const hasOneLane = rows.every((row) => row.lane === rows[0]?.lane);
  const split = query.by === "resource" || hasOneLane ? "resource" : "lane";
  const days = useMemo(() => chartDays(daily.items, filter), [daily]);
  const layers = useMemo(() => chartLayers(daily.items, days, split, measure), [daily, split, measure]);
  const dailyGaps = daily.warnings.filter((warning) => !totals.warnings.includes(warning));
  if (daily.truncated && !totals.truncated)
    dailyGaps.push(`only the first ${plural(daily.items.length, "row")} are shown`);
  const dailyTotal = useMemo(() => sumOf(daily.items), [daily]);
  if (dailyGaps.length === 0 && dailyTotal[measure] !== total[measure]) {
    const causes = "the days and the total are read one after the other, and days can be deleted";
    dailyGaps.push(`the sum is ${totalWords(dailyTotal, measure)}: ${causes}`);
  }

  return (
    <>
      <section class="card list wide-list" aria-label="By day">
        <div class="section-head">
          <h2>By day</h2>
          <Segments
            name="measure"
            label="Measure"
            value={measure}
            choices={measures.map((value) => ({ value, label: LABELS[value] }))}
            onChange={(show) => showUsage({ ...query, show })}
          />
          <Totals total={total} measures={measures} partial={gapsOf(totals).length > 0} />
        </div>
        <DayChart
          title={`${LABELS[measure]} by day. Group the table by day for its values.`}
          days={days}
          layers={layers}
          isMoney={measure === "spend"}
        />
        {dailyGaps.map((gap) => (
          <p key={gap} class="why">
            By day, {gap}.
          </p>
        ))}
      </section>
      <UsageTable
        rows={query.by === "day" ? daily.items : rows}
        total={query.by === "day" ? dailyTotal : total}
        measure={measure}
        query={query}
      >
        <ExportButton usage={usage} filter={filter} grouping={query.by} scope={scope} />
      </UsageTable>
    </>
  );
}

export function Report({
  query,
  filter,
  refreshes,
  definitions,
}: Props & { refreshes: number; definitions: Definitions | null }) {
  const [progress, onProgress] = useState(0);
  const read = async (signal: AbortSignal): Promise<Usage> => {
    onProgress(0);
    const options = { pagesMax: PAGES_MAX, signal };
    const [totals, daily] = await Promise.all([
      readPages<DailyUsage>("/v1/usage", { ...filter, period: "auto" }, options),
      readPages<DailyUsage>("/v1/usage", { ...filter }, { ...options, onProgress }),
    ]);
    return { totals, daily };
  };
  const { value: usage, error, loading } = useLoaded(read, [refreshes]);
  const unrecorded = useMemo(() => withoutUsage(definitions?.items ?? []), [definitions]);
  const listing = usage?.totals;
  const unreachable = [...new Set(usage?.totals.unreachable.concat(usage.daily.unreachable))];

  return (
    <div aria-busy={loading}>
      {error && <Problem text={error} />}
      {loading && (!listing || progress > 0) && (
        <p class="note">Loading… {progress > 0 && plural(progress, "row")}</p>
      )}
      {listing && gapsOf({ ...listing, unreachable }).map((gap) => <Problem key={gap} text={gap} />)}
      {listing?.items.length === 0 && <NoUsage filter={filter} definitions={definitions} />}
      {usage && usage.totals.items.length > 0 && (
        <Figures query={query} filter={filter} usage={usage} scope={definitions?.scope} />
      )}
      {usage && usage.totals.items.length > 0 && unrecorded[0] && (
        <p class="note break">
          These figures omit {textOf(unrecorded[0].name)}
          {unrecorded.length > 1 && ` and ${plural(unrecorded.length - 1, "other")}`}. A resource records its
          usage only with <code>usage_days</code> or <code>prices</code>.
        </p>
      )}
    </div>
  );
}
