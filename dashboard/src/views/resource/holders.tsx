import { useState } from "preact/hooks";
import type { Lease } from "../../api/types.ts";
import { revoke } from "../../live/actions.ts";
import { leaseDenialOf } from "../../live/key.ts";
import type { ResourceModel } from "../../live/resource.ts";
import { tick } from "../../live/ticker.ts";
import { Confirm } from "../../ui/dialog.tsx";
import { disabledBy, Empty, Words } from "../../ui/parts.tsx";
import { whyDeferred } from "../../words/blocks.ts";
import { age, clockTime, count, duration, load } from "../../words/format.ts";
import { LeaseCell } from "./lease-cell.tsx";
import { type Column, LeasePager, LeaseTable } from "./lease-table.tsx";

const COLUMNS: Column[] = [
  { label: "Lease" },
  { label: "Load", right: true },
  { label: "Fencing token", right: true },
  { label: "Held for", right: true },
  { label: "Expires in", right: true },
];

/** The held leases, with their grant and expiry times. */
export function Holders({ model }: { model: ResourceModel }) {
  const [ending, setEnding] = useState<Lease | null>(null);
  tick.value;
  const snapshot = model.snapshot.value;
  const held = snapshot?.held.items ?? [];
  const snapshotAt = snapshot?.readAt ?? Date.now();
  const passed = Date.now() - snapshotAt;
  const leftOf = (lease: Lease) => Math.max(0, (lease.expires_in_ms ?? 0) - passed);
  return (
    <section class="card list wide-list" aria-label="Held">
      <div class="section-head">
        <h2>Held</h2>
        <span class="muted num">{count(snapshot?.stats.held)}</span>
      </div>
      {snapshot?.stats.held === 0 && held.length === 0 ? (
        <Empty title="No leases are held">
          <p>A lease is held from its grant until it is released or expires.</p>
        </Empty>
      ) : (
        <LeaseTable
          label="Held leases"
          columns={COLUMNS}
          leases={held}
          cells={(lease) => (
            <>
              <LeaseCell lease={lease}>
                {lease.deferred && <Words of={whyDeferred(lease)} />}
                {!lease.deferred && (lease.fast ? "fast grant" : `waited ${duration(lease.waited_ms)}`)}
              </LeaseCell>
              <td class="right num" data-label="Load">
                {load(lease.load)}
              </td>
              <td class="right num" data-label="Fencing token">
                {count(lease.fencing_token)}
              </td>
              <td
                class="right num"
                data-label="Held for"
                title={lease.held_ms == null ? "" : `since ${clockTime(snapshotAt - lease.held_ms)}`}
              >
                {age(lease.held_ms == null ? null : lease.held_ms + passed)}
              </td>
              <td
                class="right num"
                data-label="Expires in"
                title={`at ${clockTime(Date.now() + leftOf(lease))}, unless it is extended`}
              >
                {duration(leftOf(lease))}
              </td>
              <td class="right act">
                <button
                  type="button"
                  class="button small quiet"
                  aria-label={`Revoke ${lease.id}`}
                  {...disabledBy(leaseDenialOf(model.name))}
                  onClick={() => setEnding(lease)}
                >
                  Revoke
                </button>
              </td>
            </>
          )}
        />
      )}
      <LeasePager model={model} of="held" />
      {ending && (
        <Confirm
          title="Revoke this held lease?"
          action="Revoke the lease"
          onClose={() => setEnding(null)}
          run={() => revoke(model, ending)}
        >
          <p>
            Lease <code class="break">{ending.id}</code>, load {load(ending.load)}, ends now, and what it
            holds is free for others.
          </p>
          <p class="muted">
            The holder finds out only when it extends or releases, so its work may continue.
            {model.resource.value?.grants !== "fast" &&
              ` Its writes can be rejected by their fencing token, ${count(ending.fencing_token)}.`}
          </p>
        </Confirm>
      )}
    </section>
  );
}
