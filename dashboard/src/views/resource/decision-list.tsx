// The recent events of a resource, newest first.

import { useState } from "preact/hooks";
import type { LogEvent, Resource } from "../../api/types.ts";
import type { ResourceModel } from "../../live/resource.ts";
import { tick } from "../../live/ticker.ts";
import { Empty } from "../../ui/parts.tsx";
import { decisionWords, toneOf } from "../../words/decisions.ts";
import { moment, shortId } from "../../words/format.ts";

function Decision({ event, resource }: { event: LogEvent; resource: Resource | null }) {
  return (
    <tr>
      <td class="num muted" title={`log index ${event.log_index}`}>
        {moment(event.at_ms)}
      </td>
      <td>
        <span class={`tone ${toneOf(event.kind)}`}>{event.kind.replace("_", " ")}</span>
      </td>
      <td>{event.id ? <code title={event.id}>{shortId(event.id)}</code> : <span class="muted">–</span>}</td>
      <td class="break rest">{decisionWords(event, resource?.limits)}</td>
    </tr>
  );
}

export function DecisionList({ model }: { model: ResourceModel }) {
  const [held, hold] = useState<LogEvent[] | null>(null);
  tick.value;
  const shown = held ?? model.decisions.newest();
  return (
    <section class="card list" aria-label="Recent decisions">
      <div class="section-head">
        <h2>Recent decisions</h2>
        <span class="grow" />
        <button
          type="button"
          class="button small quiet"
          aria-pressed={held !== null}
          onClick={() => hold(held ? null : shown)}
        >
          {held ? "Follow" : "Freeze"}
        </button>
      </div>
      {shown.length === 0 ? (
        <Empty title="No recent events">
          <p>A node retains only its latest events. New ones appear here as they happen.</p>
        </Empty>
      ) : (
        <div class="scroll" tabIndex={0} role="region" aria-label="Decisions">
          <table class="stack">
            <thead>
              <tr>
                <th>Time</th>
                <th>Decision</th>
                <th>Lease</th>
                <th>Details</th>
              </tr>
            </thead>
            <tbody>
              {shown.map((event) => (
                <Decision
                  key={`${event.group}:${event.log_index}:${event.ordinal}`}
                  event={event}
                  resource={model.resource.value}
                />
              ))}
            </tbody>
          </table>
        </div>
      )}
    </section>
  );
}
