// A scrolling list of leases. Only the visible rows are rendered, so a queue may be long.

import type { ComponentChildren } from "preact";
import { useRef } from "preact/hooks";
import type { Lease } from "../../api/types.ts";
import type { ResourceModel } from "../../live/resource.ts";
import { Pager } from "../../ui/pager.tsx";
import { useBoxRange, useMedia } from "../../ui/virtual.ts";

/** Must match the style sheet. */
const ROW = 32;
const ROW_NARROW = 96;
const BOX_MAX = 16 * ROW;

export interface Column {
  label: string;
  right?: boolean;
}

interface Props {
  label: string;
  columns: Column[];
  leases: Lease[];
  /** The cells of a row. */
  cells: (lease: Lease, index: number) => ComponentChildren;
}

function Gap({ rows, height }: { rows: number; height: number }) {
  return rows > 0 ? <tr class="gap" aria-hidden="true" style={{ height: `${rows * height}px` }} /> : null;
}

export function LeaseTable({ label, columns, leases, cells }: Props) {
  const box = useRef<HTMLDivElement>(null);
  const narrow = useMedia("(max-width: 760px)");
  const height = narrow ? ROW_NARROW : ROW;
  // The box grows but never shrinks, so that the content below it does not move as leases are added and
  // removed.
  const tallest = useRef(0);
  tallest.current = Math.max(tallest.current, leases.length);
  const boxHeight = Math.min(BOX_MAX, tallest.current * height) + (narrow ? 0 : ROW);
  const { first, end } = useBoxRange(box, height, leases.length);
  return (
    <div
      ref={box}
      class="scroll flat"
      style={{ height: `${boxHeight}px` }}
      tabIndex={0}
      role="region"
      aria-label={label}
    >
      <table class="stack leases" aria-rowcount={leases.length + 1}>
        <thead>
          <tr aria-rowindex={1}>
            {columns.map((column) => (
              <th key={column.label} class={column.right ? "right" : ""}>
                {column.label}
              </th>
            ))}
            <th>
              <span class="sr">Action</span>
            </th>
          </tr>
        </thead>
        <tbody>
          <Gap rows={first} height={height} />
          {leases.slice(first, end).map((lease, i) => (
            <tr key={lease.id} data-lease={lease.id} aria-rowindex={first + i + 2}>
              {cells(lease, first + i)}
            </tr>
          ))}
          <Gap rows={leases.length - end} height={height} />
        </tbody>
      </table>
    </div>
  );
}

export function LeasePager({ model, of }: { model: ResourceModel; of: "waiting" | "held" }) {
  return (
    <Pager
      cursors={model.cursors.value[of]}
      next={model.snapshot.value?.[of].next_cursor ?? null}
      onChange={(cursors) => model.turnPage(of, cursors)}
    />
  );
}
