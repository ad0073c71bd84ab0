import type { Overview } from "../../api/types.ts";
import { rate } from "../../words/format.ts";
import { totalOf } from "../../words/overview.ts";

export function Totals({ overview }: { overview: Overview | null }) {
  const placements = Object.values(overview?.placements ?? {});
  return (
    <dl class="totals">
      <div>
        <dt>Resources</dt>
        <dd data-total="resources">{totalOf(placements, "resources")}</dd>
      </div>
      <div class={placements.some(({ queue_depth: waiting }) => waiting) ? "warm" : ""}>
        <dt>Waiting</dt>
        <dd data-total="waiting">{totalOf(placements, "queue_depth")}</dd>
      </div>
      <div>
        <dt>Held</dt>
        <dd data-total="held">{totalOf(placements, "held")}</dd>
      </div>
      <div>
        <dt>Granted</dt>
        <dd data-total="granted">{totalOf(placements, "granted_per_s", rate)}</dd>
      </div>
    </dl>
  );
}
