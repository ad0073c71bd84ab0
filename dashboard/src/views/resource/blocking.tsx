// Explains why requests are waiting.

import type { Resource, ResourceStats } from "../../api/types.ts";
import { clock } from "../../live/clock.ts";
import type { ResourceModel } from "../../live/resource.ts";
import { tick } from "../../live/ticker.ts";
import { resourceHref } from "../../router.ts";
import { Words } from "../../ui/parts.tsx";
import { alerts, behindHead, blocking, cappedLanes, idle, pauseWords, turn } from "../../words/blocks.ts";
import { compact, duration } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";

interface Props {
  model: ResourceModel;
  resource: Resource;
}

function title(stats: ResourceStats): string {
  if (stats.paused) return "Paused";
  if (stats.head) return "Why requests wait";
  return stats.queue_depth > 0 ? "Requests are waiting" : "No requests are waiting";
}

export function Blocking({ model, resource }: Props) {
  tick.value; // Rerender to update countdowns between reads.
  const snapshot = model.snapshot.value;
  if (!snapshot) return <section class="card blocking" aria-label="Why requests wait" />;

  const passed = Date.now() - snapshot.readAt;
  const { paused } = snapshot.stats;
  const head = paused ? null : snapshot.stats.head;
  const later = head
    ? { ...head, fits_in_ms: head.fits_in_ms == null ? null : Math.max(0, head.fits_in_ms - passed) }
    : head;
  const stats = { ...snapshot.stats, head: later ?? null };
  const sentences = [
    ...blocking(stats, resource.limits, resource.lanes),
    ...cappedLanes(snapshot.isQueueHead ? snapshot.waiting.items : [], head),
  ];
  const hasLanes = Object.values(stats.lanes ?? {}).filter((lane) => lane.queue_depth > 0).length > 1;
  const last = snapshot.waiting.next_cursor ? undefined : snapshot.waiting.items.at(-1);
  // A budget is the main news only if nothing waits, because it is never the cause of a wait.
  const isClear = !paused && stats.queue_depth === 0;
  const budgets = model.decisions.rejectingBudgets(clock.now()).map((budget) => (
    <p key={budget} class={isClear ? "break warn-text" : "then break warn-text"}>
      The budget <a href={resourceHref(budget)}>{textOf(budget)}</a> rejected requests in the last minute.
      {!isClear && " A request never waits for a budget."}
    </p>
  ));
  return (
    <section class={`card blocking ${head || paused ? "waits" : "clear"}`} aria-label="Why requests wait">
      <h2>{title(stats)}</h2>
      <div class="sentences" data-testid="blocks">
        {isClear && budgets}
        {paused && <p class="break">{pauseWords(paused, passed)}.</p>}
        {head
          ? sentences.map((sentence, i) => (
              <p key={i}>
                <Words of={sentence} />.
              </p>
            ))
          : isClear && (
              <p>
                <Words of={idle(stats, resource.limits, resource)} />.
              </p>
            )}
        {!head && !paused && stats.queue_depth > 0 && <p>This node does not report the cause.</p>}
        {head && (
          <p class="then">{behindHead(stats.queue_depth, last ? turn(last, later, passed) : "", hasLanes)}</p>
        )}
        {!isClear && budgets}
        {alerts(stats).map((line) => (
          <p key={line} class="then warn-text">
            {line}
          </p>
        ))}
      </div>
      <dl class="figures">
        <div>
          <dt>Waiting</dt>
          <dd data-figure="depth">{compact(stats.queue_depth)}</dd>
        </div>
        <div>
          <dt>Queued load</dt>
          <dd>{compact(stats.queue_load)}</dd>
        </div>
        <div>
          <dt>Longest wait</dt>
          <dd>{stats.queue_depth > 0 ? duration(stats.oldest_wait_ms + passed) : "–"}</dd>
        </div>
        <div>
          <dt>Held</dt>
          <dd data-figure="held">{compact(stats.held)}</dd>
        </div>
      </dl>
    </section>
  );
}
