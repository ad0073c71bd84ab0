// The instances of a template that need attention: the fullest and the paused, including idle ones.

import { useState } from "preact/hooks";
import type { InstanceStats, Template, TemplateStats } from "../../api/types.ts";
import { readAttention } from "../../live/attention.ts";
import { usePolled } from "../../live/polled.ts";
import { resourceHref } from "../../router.ts";
import { OffsetPager } from "../../ui/pager.tsx";
import { Figure, Meter } from "../../ui/parts.tsx";
import { pauseWords } from "../../words/blocks.ts";
import { count } from "../../words/format.ts";
import { money } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";

/** The node reuses a scan for this long. */
const POLL_MS = 10_000;
const SHOWN = 5;
const PAGE = 100;

function Row({ of, showsPause }: { of: InstanceStats; showsPause: boolean }) {
  const units = of.counts_spend ? money : count;
  const debt = of.used - of.capacity;
  return (
    <tr>
      <td class="main break">
        <a href={resourceHref(of.name)}>{textOf(of.name)}</a>{" "}
        {of.override && <span class="tag own">override</span>}{" "}
        {of.paused && !showsPause && <span class="tag">paused</span>}
        {of.paused && showsPause && <span class="why">{pauseWords(of.paused, 0)}</span>}
      </td>
      <Figure label="Used" text={units(of.used)} />
      <Figure label="Cap" text={units(of.capacity)} />
      <Figure label="Left" warm={debt > 0} text={debt > 0 ? `${units(debt)} over` : units(of.remaining)} />
      <td class="bar">
        <Meter ratio={of.utilization} label={of.limit} />
      </td>
    </tr>
  );
}

interface ListProps {
  title: string;
  summary: string;
  items: InstanceStats[];
  /** The length of the whole list, if it is known. */
  total: number | undefined;
  /** The position of the first item of the page. */
  start: number;
  onStart: (start: number) => void;
  showsPause?: boolean;
}

function List({ title, summary, items, total, onStart, showsPause = false, ...props }: ListProps) {
  const [isOpen, setOpen] = useState(false);
  // The list can shrink while a later page is open.
  const last = Math.max(0, Math.ceil((total ?? items.length) / PAGE) - 1) * PAGE;
  const start = isOpen ? Math.min(props.start, last) : 0;
  return (
    <section class="card list attention" aria-label={title}>
      <div class="section-head">
        <h2>{title}</h2>
        <span class="muted num">{summary}</span>
        {items.length > SHOWN && (
          <div class="head-actions">
            {isOpen && (
              <OffsetPager
                start={start}
                size={PAGE}
                total={total ?? items.length}
                isOpenEnded={total === undefined}
                onChange={onStart}
              />
            )}
            <button
              type="button"
              class="button small"
              aria-expanded={isOpen}
              onClick={() => {
                setOpen(!isOpen);
                onStart(0);
              }}
            >
              Show {isOpen ? SHOWN : Math.min(PAGE, items.length)}
            </button>
          </div>
        )}
      </div>
      {items.length > 0 && (
        <table class="stack figures-table">
          <thead>
            <tr>
              <th>Resource</th>
              <th class="right">Used</th>
              <th class="right">Cap</th>
              <th class="right">Left</th>
              <th class="bar">Fullest limit</th>
            </tr>
          </thead>
          <tbody>
            {items.slice(start, start + (isOpen ? PAGE : SHOWN)).map((item) => (
              <Row key={item.name} of={item} showsPause={showsPause} />
            ))}
          </tbody>
        </table>
      )}
    </section>
  );
}

function fullestWords({ fullest, nearly_exhausted: nearly, scanned }: TemplateStats): string {
  if (fullest.length === 0) return "no instance has any usage";
  return nearly > 0 ? `${count(nearly)} of ${count(scanned)} nearly exhausted` : `of ${count(scanned)}`;
}

/** A failure leaves only a note, because the rest of the page does not depend on these lists. */
export function Attention({ template }: { template: Template }) {
  const [starts, setStarts] = useState({ fullest: 0, paused: 0 });
  // One more entry shows that another page follows.
  const wanted = Math.max(starts.fullest, starts.paused) + PAGE + 1;
  const read = (signal: AbortSignal) => readAttention(template.name, wanted, signal);
  const { value: stats, error } = usePolled(read, [template.name, template.version, wanted], POLL_MS);
  return (
    <>
      {error && (
        <p class="note attention break" role="status">
          The fullest and the paused instances {stats ? "may be out of date" : "could not be read"}.{" "}
          {error.text}
        </p>
      )}
      {!stats && !error && <p class="note attention">Finding the fullest and the paused instances…</p>}
      {stats && stats.scanned > 0 && (
        <>
          <List
            title="Fullest instances"
            summary={fullestWords(stats)}
            items={stats.fullest}
            total={stats.next_cursor ? undefined : stats.fullest.length}
            start={starts.fullest}
            onStart={(fullest) => setStarts({ ...starts, fullest })}
          />
          <List
            title="Paused instances"
            summary={stats.paused_count ? count(stats.paused_count) : "none"}
            items={stats.paused}
            total={stats.paused_count}
            start={starts.paused}
            onStart={(paused) => setStarts({ ...starts, paused })}
            showsPause
          />
        </>
      )}
    </>
  );
}
