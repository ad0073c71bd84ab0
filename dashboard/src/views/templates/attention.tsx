// The instances of a template that need attention: the fullest and the paused, including idle ones.

import { useState } from "preact/hooks";
import { get, query, templatePath } from "../../api/client.ts";
import type { InstanceStats, Template, TemplateStats } from "../../api/types.ts";
import { usePolled } from "../../live/polled.ts";
import { resourceHref } from "../../router.ts";
import { Figure, Meter } from "../../ui/parts.tsx";
import { pauseWords } from "../../words/blocks.ts";
import { count } from "../../words/format.ts";
import { roundedMoney } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";

/** The node reuses a scan for this long. */
const POLL_MS = 10_000;
const SHOWN = 5;
/** The longest list that the node returns. */
const SHOWN_MOST = 100;

function Row({ of, showsPause }: { of: InstanceStats; showsPause: boolean }) {
  const units = of.counts_spend ? roundedMoney : count;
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
      <Figure label="Left" text={units(of.remaining)} />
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
  showsPause?: boolean;
}

function List({ title, summary, items, showsPause = false }: ListProps) {
  const [isOpen, setOpen] = useState(false);
  return (
    <section class="card list attention" aria-label={title}>
      <div class="section-head">
        <h2>{title}</h2>
        <span class="muted num">{summary}</span>
        {items.length > SHOWN && (
          <div class="head-actions">
            <button
              type="button"
              class="button small"
              aria-expanded={isOpen}
              onClick={() => setOpen(!isOpen)}
            >
              Show {isOpen ? SHOWN : items.length}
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
            {items.slice(0, isOpen ? SHOWN_MOST : SHOWN).map((item) => (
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
  const path = `${templatePath(template.name)}/stats${query({ limit: SHOWN_MOST })}`;
  const read = (signal: AbortSignal) => get<TemplateStats>(path, signal);
  const { value: stats, error } = usePolled(read, [path, template.version], POLL_MS);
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
          <List title="Fullest instances" summary={fullestWords(stats)} items={stats.fullest} />
          <List
            title="Paused instances"
            summary={stats.paused_count ? count(stats.paused_count) : "none"}
            items={stats.paused}
            showsPause
          />
        </>
      )}
    </>
  );
}
