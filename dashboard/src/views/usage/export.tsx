// Downloads the rows that the page has read as CSV, after saying what the file would lack.

import { useState } from "preact/hooks";
import { Dialog } from "../../ui/dialog.tsx";
import { Problem } from "../../ui/parts.tsx";
import { textOf } from "../../words/names.ts";
import { csvNotes, type KeyColumn, usageCsv } from "../../words/usage-csv.ts";
import type { Grouping, UsageFilter } from "../../words/usage-query.ts";
import { gapsOf, type Usage } from "./gaps.ts";

/** Without a grouping, the file has the command's default columns. */
const LAYOUTS: Record<Grouping | "", { label: string; by: KeyColumn[] }> = {
  "": { label: "Resource, lane and day", by: ["resource", "lane", "day"] },
  both: { label: "Lane and resource", by: ["lane", "resource"] },
  lane: { label: "Lane", by: ["lane"] },
  resource: { label: "Resource", by: ["resource"] },
  day: { label: "Day", by: ["day"] },
};

interface Props {
  usage: Usage;
  filter: UsageFilter;
  grouping: Grouping | "";
  /** The patterns that the API key may read, if it may not read everything. */
  scope: string[] | null | undefined;
}

function save(name: string, text: string): void {
  const href = URL.createObjectURL(new Blob([text], { type: "text/csv" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}

function ExportDialog({ usage, filter, grouping, scope, onClose }: Props & { onClose: () => void }) {
  const [layout, setLayout] = useState(grouping);
  const { by } = LAYOUTS[layout];
  const listing = by.includes("day") ? usage.daily : usage.totals;
  const gaps = gapsOf(listing);
  const notes = csvNotes(listing.items, by);
  if (scope) notes.unshift(`The file has only what your API key may read: ${scope.map(textOf).join(", ")}.`);
  const submit = (event: Event) => {
    event.preventDefault();
    const suffix = gaps.length > 0 ? "-incomplete" : "";
    save(`usage-${filter.from}-to-${filter.to}${suffix}.csv`, usageCsv(listing.items, by));
    onClose();
  };

  return (
    <Dialog title="Export the report" onClose={onClose}>
      <form class="export" onSubmit={submit}>
        <p class="muted">
          The file has this page's dates and filters, and is the same as that of{" "}
          <code>ratequeue usage --csv --by {by.join(",")}</code>.
        </p>
        <label class="field">
          <span>One row for each</span>
          <select value={layout} onChange={(event) => setLayout(event.currentTarget.value as Grouping | "")}>
            {Object.entries(LAYOUTS).map(([value, { label }]) => (
              <option key={value} value={value}>
                {label}
              </option>
            ))}
          </select>
        </label>
        {gaps.map((gap) => (
          <Problem key={gap} text={gap} />
        ))}
        {gaps.length > 0 && gapsOf(usage.totals).length === 0 && <p>A file without days is complete.</p>}
        {notes.map((note) => (
          <p key={note} class="break">
            {note}
          </p>
        ))}
        <div class="actions">
          <button type="button" class="button" onClick={onClose}>
            Back
          </button>
          <button type="submit" class={gaps.length > 0 ? "button danger" : "button primary"}>
            {gaps.length > 0 ? "Download the incomplete report" : "Download"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

export function ExportButton(props: Props) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" class="button small" onClick={() => setOpen(true)}>
        Export CSV
      </button>
      {isOpen && <ExportDialog {...props} onClose={() => setOpen(false)} />}
    </>
  );
}
