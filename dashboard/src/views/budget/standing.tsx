// The state of a budget: its remainder, its rejections, and the reports of its regional copies.

import type { Report, Resource } from "../../api/types.ts";
import { useHistory } from "../../live/history.ts";
import { usePath } from "../../live/polled.ts";
import type { Snapshot } from "../../live/resource.ts";
import { tick } from "../../live/ticker.ts";
import { Timeline } from "../../live/timeline.ts";
import { pauseWords } from "../../words/blocks.ts";
import { budgetRanges, isShadow, remainderWords } from "../../words/budgets.ts";
import { overdueWords } from "../../words/copies.ts";
import { age, count, hasEntries, moment, NONE } from "../../words/format.ts";
import { periodWords } from "../../words/limits.ts";
import { unitsOf } from "../../words/money.ts";
import type { Role } from "../../words/role.ts";
import { fullestLimit } from "../../words/spending.ts";

const HOUR_MS = 3_600_000;

/** Counts the rejections of the time that the node has recorded, which may be less than the hour. */
function Rejections({ resource }: { resource: Resource }) {
  const { history, isUnknown } = useHistory(resource.name, "1h", resource.placement);
  const timeline = history && new Timeline(history);
  const fromMs = timeline?.recordedFromMs;
  const isLate = history && fromMs && fromMs > history.endMs - HOUR_MS;
  const total = timeline && fromMs && count(timeline.total(history.series.rejected_as_budget ?? []));
  const bound = timeline?.gaps.length ? "≥\u00a0" : "";
  return (
    <div>
      <dt>Rejected {isLate ? `since ${moment(fromMs)}` : "in the last hour"}</dt>
      <dd data-figure="rejected">{total ? bound + total : isUnknown ? "Not recorded" : NONE}</dd>
    </div>
  );
}

/** Shows nothing if the reports cannot be read, because the rest of the page does not depend on them. */
function Reports() {
  const { value } = usePath<{ items: Report[] }>("/v1/cluster/reports");
  if (!value?.items.length) return null;
  const overdue = overdueWords(value.items).join(" ");
  return (
    <p class="then" aria-live="polite" data-figure="reports">
      {overdue ? <span class="warn-text">{overdue}</span> : "No region's report is overdue."}
    </p>
  );
}

interface Props {
  resource: Resource;
  role: Role;
  snapshot: Snapshot | null;
}

export function Standing({ resource, role, snapshot }: Props) {
  tick.value; // Rerender to update countdowns between reads.
  const fullest = snapshot && fullestLimit(resource, snapshot.stats);
  if (!snapshot || !fullest) return <section class="card blocking" aria-label="Budget" />;

  const [name, limit, now] = fullest;
  const passed = Date.now() - snapshot.readAt;
  const { paused, resets_in_ms: resets } = snapshot.stats;
  const units = unitsOf(name, limit);
  const resetsIn = limit.period ? resets?.[name] : undefined;
  const shadow = isShadow(
    role.sources.flatMap((source) => budgetRanges(source, "")),
    resource.name,
  );
  const fault = hasEntries(resource.lanes) ? "lane settings" : resource.grants === "fast" && "fast grants";
  const rejected =
    fault || paused || now.remaining === 0 ? "all its requests" : "a request that may cost more";
  return (
    <section
      class={`card blocking standing ${paused || now.utilization >= 0.8 ? "waits" : "clear"}`}
      aria-label="Budget"
    >
      <h2>Budget</h2>
      <div class="sentences" data-testid="blocks">
        {fault && <p class="warn-text">It cannot be a budget until you remove its {fault}.</p>}
        <p>
          {paused
            ? pauseWords(paused, passed)
            : `${remainderWords(name, limit, now)}, with a cap of ${units(limit.quota)} ${periodWords(limit)}`}
          .
        </p>
        <p class="then">
          {shadow
            ? "This shadow budget is charged, but rejects nothing."
            : `Resources that enforce this budget reject ${rejected}.`}
        </p>
        {resource.regional_copies && <Reports />}
      </div>
      <dl class="figures">
        <div>
          <dt>{resource.regional_copies ? "Used worldwide" : "Used"}</dt>
          <dd data-figure="used">{units(now.used)}</dd>
        </div>
        {resetsIn !== undefined && (
          <div>
            <dt>Resets in</dt>
            <dd data-figure="reset">{age(resetsIn - passed)}</dd>
          </div>
        )}
        <Rejections resource={resource} />
      </dl>
    </section>
  );
}
