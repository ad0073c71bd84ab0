// The usage, the rejections and the overdue reports of a budget with regional copies.

import { get } from "../../api/client.ts";
import type { Report, Resource, ResourceStats } from "../../api/types.ts";
import { startsLate, useHistory } from "../../live/history.ts";
import { usePolled } from "../../live/polled.ts";
import { overdueWords } from "../../words/copies.ts";
import { count, moment, NONE } from "../../words/format.ts";
import { unitsOf } from "../../words/money.ts";

function Rejections({ name }: { name: string }) {
  const reader = useHistory(name, "1h", "global");
  const history = reader.history.value;
  const total = history?.series.rejected_as_budget?.reduce<number>((sum, n) => sum + (n ?? 0), 0);
  const missing = reader.unknown.value ? "None recorded" : NONE;
  return (
    <div>
      <dt>
        Rejected {history && startsLate(history) ? `since ${moment(history.sinceMs)}` : "in the last hour"}
      </dt>
      <dd class="num" data-figure="rejected">
        {total === undefined ? missing : count(total)}
      </dd>
    </div>
  );
}

/** Shows nothing if the reports cannot be read, because the rest of the page does not depend on them. */
function Reports() {
  const { value, error } = usePolled((signal) => get<{ items: Report[] }>("/v1/cluster/reports", signal), []);
  if (error || !value?.items.length) return null;
  const overdue = overdueWords(value.items);
  return (
    <div>
      <dt>Reports of the regions</dt>
      <dd aria-live="polite" data-figure="reports">
        {overdue.length === 0 && "None is overdue"}
        {overdue.map((line, i) => (
          <p key={i} class="warn-text">
            {line}
          </p>
        ))}
      </dd>
    </div>
  );
}

export function Worldwide({ resource, stats }: { resource: Resource; stats: ResourceStats | undefined }) {
  return (
    <section class="card list wide-list" aria-label="All regions">
      <div class="section-head">
        <h2>All regions</h2>
        <span class="muted">each region charges its own copy, and reports in the background</span>
      </div>
      <dl class="accounting break">
        <div>
          <dt>Used worldwide</dt>
          {Object.entries(resource.limits).map(([name, limit]) => (
            <dd key={name} class="num" data-figure="used">
              <code>{name}</code> {unitsOf(name, limit)(stats?.limits[name]?.used)}
            </dd>
          ))}
        </div>
        <Rejections name={resource.name} />
        <Reports />
      </dl>
    </section>
  );
}
