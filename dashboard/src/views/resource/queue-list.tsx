// The queue in its order, and why each lease in it waits.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Lease } from "../../api/types.ts";
import { cancel } from "../../live/actions.ts";
import { leaseDenialOf } from "../../live/key.ts";
import { LISTED, LISTED_MOST, type ResourceModel } from "../../live/resource.ts";
import { tick } from "../../live/ticker.ts";
import { Confirm } from "../../ui/dialog.tsx";
import { disabledBy, Empty, Words } from "../../ui/parts.tsx";
import { turn, whyWaiting } from "../../words/blocks.ts";
import { age, count, load, shortId } from "../../words/format.ts";
import { LeaseCell, tagsOf } from "./lease-cell.tsx";
import { type Column, LeasePager, LeaseTable } from "./lease-table.tsx";

const COLUMNS: Column[] = [
  { label: "#", right: true },
  { label: "Lease" },
  { label: "Load", right: true },
  { label: "Priority", right: true },
  { label: "Waiting for", right: true },
];

/** Returns true if the search text matches a lease's id or tags. */
function isFound(lease: Lease, text: string): boolean {
  const words = [lease.id, shortId(lease.id), lease.lane ?? "", ...tagsOf(lease).flat()];
  return words.some((word) => word.toLowerCase().includes(text));
}

export function QueueList({ model }: { model: ResourceModel }) {
  const [ending, setEnding] = useState<Lease | null>(null);
  const [text, setText] = useState("");
  tick.value;
  const snapshot = model.snapshot.value;
  const queue = snapshot?.waiting.items ?? [];
  const head = snapshot?.stats.head;
  const hasLanes = queue.some((lease) => lease.lane !== queue[0]?.lane);
  const found = text ? queue.filter((lease) => isFound(lease, text.trim().toLowerCase())) : queue;
  const passed = snapshot ? Date.now() - snapshot.readAt : 0;
  // The card never shrinks, so that the charts below it stay in place while the queue fluctuates.
  const card = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    if (card.current) card.current.style.minHeight = `${card.current.offsetHeight}px`;
  }, [queue.length]);
  return (
    <section ref={card} class="card list wide-list" aria-label="Queue">
      <div class="section-head">
        <h2>Queue</h2>
        <span class="muted num">{count(snapshot?.stats.queue_depth)}</span>
        {hasLanes && <span class="muted">by priority and arrival; positions are estimates</span>}
        <span class="grow" />
        {(queue.length > 1 || text) && (
          <label class="find">
            <span class="sr">Find a waiting lease</span>
            <input
              type="search"
              placeholder="Id, lane or metadata"
              value={text}
              // A match may be far back in the queue.
              onFocus={() => model.list("waiting", LISTED_MOST)}
              onBlur={() => text || model.list("waiting", LISTED)}
              onInput={(event) => setText(event.currentTarget.value)}
            />
          </label>
        )}
      </div>
      {snapshot?.stats.queue_depth === 0 && queue.length === 0 ? (
        <Empty title="The queue is empty">
          <p>
            Requests that exceed a limit wait here if they set a maximum wait (<code>wait_ms</code>).
          </p>
        </Empty>
      ) : (
        <LeaseTable
          label="Waiting leases"
          columns={COLUMNS}
          leases={found}
          cells={(lease) => {
            const left = turn(lease, head, passed);
            return (
              <>
                <td class="right num" data-label="#">
                  {hasLanes && "≈"}
                  {count(lease.position)}
                </td>
                <LeaseCell lease={lease}>
                  <Words of={whyWaiting(lease, snapshot?.isQueueHead ? queue : null, head)} />
                  {left && `, ${left} to go`}
                </LeaseCell>
                <td class="right num" data-label="Load">
                  {load(lease.load)}
                </td>
                <td class="right num" data-label="Priority">
                  {lease.priority ?? "–"}
                </td>
                <td class="right num" data-label="Waiting for">
                  {age(lease.waited_ms == null ? null : lease.waited_ms + passed)}
                </td>
                <td class="right act">
                  <button
                    type="button"
                    class="button small quiet"
                    aria-label={`Cancel ${lease.id}`}
                    {...disabledBy(leaseDenialOf(model.name))}
                    onClick={() => setEnding(lease)}
                  >
                    Cancel
                  </button>
                </td>
              </>
            );
          }}
        />
      )}
      {text && snapshot && (snapshot.waiting.next_cursor || !snapshot.isQueueHead) && (
        <p class="note">The search covers only the {count(queue.length)} waiters of this page.</p>
      )}
      <LeasePager model={model} of="waiting" />
      {ending && (
        <Confirm
          title="Cancel this waiting lease?"
          action="Cancel the lease"
          onClose={() => setEnding(null)}
          run={() => cancel(model, ending)}
        >
          <p>
            Lease <code class="break">{ending.id}</code>, load {load(ending.load)}, loses its place in the
            queue.
          </p>
          <p class="muted">
            The client is notified and has to acquire again. If the lease is granted first, it is left
            unchanged.
          </p>
        </Confirm>
      )}
    </section>
  );
}
