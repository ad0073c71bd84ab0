// The lanes of a resource with their usage, or those of a template with their settings only.

import { useState } from "preact/hooks";
import type { ResourceStats } from "../../api/types.ts";
import { denialOf } from "../../live/key.ts";
import { disabledBy, Figure, Meter } from "../../ui/parts.tsx";
import { compact } from "../../words/format.ts";
import { type LaneRow, laneRows, prefixOf, shareWords } from "../../words/lanes.ts";
import { textOf } from "../../words/names.ts";
import type { EditProps } from "../editor/patch-dialog.tsx";
import { EditLane, RemoveLane } from "./edit-lane.tsx";

function Usage({ row: { usage, share } }: { row: LaneRow }) {
  if (!usage) return <td colSpan={5} />;
  return (
    <>
      <Figure label="Waiting" warm={usage.queue_depth > 0} text={compact(usage.queue_depth)} />
      <Figure label="Held" text={compact(usage.held)} />
      <Figure label="Grants" text={compact(usage.granted)} />
      <Figure label="Load" text={compact(usage.granted_load)} />
      <td class="bar">
        <Meter ratio={share} neutral />
      </td>
    </>
  );
}

function Name({ of }: { of: string }) {
  const prefix = prefixOf(of);
  if (prefix === null) return <b>{textOf(of)}</b>;
  return (
    <>
      Each other lane
      {prefix && (
        <>
          {" "}
          that starts with <b>{textOf(prefix)}</b>
        </>
      )}
    </>
  );
}

const DIALOGS = { Change: EditLane, Remove: RemoveLane };
type Action = keyof typeof DIALOGS;

interface Props {
  edit: Omit<EditProps, "onClose">;
  stats?: ResourceStats | undefined;
  /** False for a budget, whose lane settings can only be removed. */
  canChange: boolean;
}

/** An open dialog outlives the table, which disappears when its lanes become idle. */
export function LaneList(props: Props) {
  const [open, setOpen] = useState<{ action: Action; lane: string } | null>(null);
  const Open = DIALOGS[open?.action ?? "Change"];
  return (
    <>
      <LaneTable {...props} onOpen={(action, lane) => setOpen({ action, lane })} />
      {open && <Open {...props.edit} lane={open.lane} onClose={() => setOpen(null)} />}
    </>
  );
}

function LaneTable({
  edit: { resource },
  stats,
  canChange,
  onOpen,
}: Props & { onOpen: (action: Action, lane: string) => void }) {
  const button = (action: Action, lane: string) => (
    <button
      type="button"
      class="button small quiet"
      aria-label={`${action} the lane ${textOf(lane)}`}
      {...disabledBy(denialOf(resource))}
      onClick={() => onOpen(action, lane)}
    >
      {action}
    </button>
  );
  const rows = laneRows(resource, stats);
  if (rows.length === 0) return null;
  const share = shareWords(rows);
  return (
    <section class="card list wide-list lanes" aria-label="Lanes">
      <div class="section-head">
        <h2>Lanes</h2>
        {stats && <span class="muted">grants, load and share of the last 10 s</span>}
      </div>
      <div class="scroll" tabIndex={0} role="region" aria-label="Lane table">
        <table class="stack figures-table">
          <thead>
            <tr>
              <th>Lane</th>
              <th class="right">Weight</th>
              {stats && (
                <>
                  <th class="right">Waiting</th>
                  <th class="right">Held</th>
                  <th class="right">Grants</th>
                  <th class="right">Load</th>
                  <th class="bar">Share of the load</th>
                </>
              )}
              <th class="right">
                <span class="sr">Actions</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {rows.map((row) => (
              <tr key={row.name} data-lane={row.name}>
                <td class="main break">
                  <Name of={row.name} /> <span class="muted">{row.settings}</span>
                  {row.limits && <p class="why">{row.limits}</p>}
                </td>
                <Figure label="Weight" text={String(row.weight)} />
                {stats && <Usage row={row} />}
                <td class="right">
                  {Object.hasOwn(resource.lanes ?? {}, row.name) && button("Remove", row.name)}
                  {canChange && button("Change", row.name)}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {share && <p class="note break">{share}</p>}
    </section>
  );
}
