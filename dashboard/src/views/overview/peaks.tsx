// The longest queues of the last days, in all regions.

import { useState } from "preact/hooks";
import { failureWords, get, query } from "../../api/client.ts";
import type { StatsRange } from "../../api/types.ts";
import { placements } from "../../live/cluster.ts";
import { historyOf } from "../../live/history.ts";
import { useLoaded } from "../../live/loaded.ts";
import { type Peak, Timeline } from "../../live/timeline.ts";
import { chartsHref } from "../../router.ts";
import { Dialog } from "../../ui/dialog.tsx";
import { Figure, Problem, Segments } from "../../ui/parts.tsx";
import { LONG_RANGES, type Range } from "../../words/chart-query.ts";
import { count, interval, zoneName } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";

const SHOWN = 10;

interface Peaks {
  rows: (Peak & { name: string; region: string; timeouts: number })[];
  errors: string[];
}

async function readPeaks(regions: string[], range: Range, signal: AbortSignal): Promise<Peaks> {
  const { rows, errors }: Peaks = { rows: [], errors: [] };
  const read = async (region: string) => {
    const stats = await get<StatsRange>(
      `/v1/stats${query({ range, region, sort: "queue_depth", limit: SHOWN })}`,
      signal,
    );
    for (const [name, series] of Object.entries(stats.resources)) {
      const timeline = new Timeline(historyOf(stats, series));
      const peak = timeline.peak(series.queue_depth);
      if (peak) rows.push({ ...peak, name, region, timeouts: timeline.total(series.timed_out ?? []) });
    }
  };
  await Promise.all(
    regions.map((region) =>
      read(region).catch((error) =>
        errors.push(`The queues of ${region} are missing. ${failureWords(error)}`),
      ),
    ),
  );
  return { rows: rows.sort((a, b) => b.value - a.value).slice(0, SHOWN), errors };
}

function PeaksDialog({ onClose }: { onClose: () => void }) {
  const [range, setRange] = useState<Range>("24h");
  const regions = placements();
  const { value, loading } = useLoaded(
    (signal) => readPeaks(regions, range, signal),
    [range, regions.join()],
  );
  return (
    <Dialog title="Longest queues" onClose={onClose} wide>
      <div class="list peaks">
        <Segments name="peaks" label="Range" value={range} choices={LONG_RANGES} onChange={setRange} />
        {value?.errors.map((text) => (
          <Problem key={text} text={text} />
        ))}
        {loading && <p class="muted">Loading…</p>}
        {!loading && value?.rows.length === 0 && <p class="muted">No queue was recorded in this range.</p>}
        {!loading && value && value.rows.length > 0 && (
          <table class="stack figures-table">
            <thead>
              <tr>
                <th>Resource</th>
                <th>Placement</th>
                <th>Time</th>
                <th class="right">Waiting</th>
                <th class="right">Timeouts</th>
              </tr>
            </thead>
            <tbody>
              {value.rows.map(({ name, region, fromMs, toMs, value: waiting, timeouts }) => (
                <tr key={`${region} ${name}`}>
                  <td class="main break">
                    <a href={chartsHref(name, { range, zoom: null })}>{textOf(name)}</a>
                  </td>
                  <td class="break">{region}</td>
                  <td class="num">{interval(fromMs, toMs)}</td>
                  <Figure label="Waiting" text={count(waiting)} />
                  <Figure label="Timeouts" warm={timeouts > 0} text={count(timeouts)} />
                </tr>
              ))}
            </tbody>
          </table>
        )}
        <p class="why">Times are in {zoneName(Date.now())}. Timeouts are counted over the whole range.</p>
      </div>
      <div class="actions">
        <button type="button" class="button" onClick={onClose}>
          Close
        </button>
      </div>
    </Dialog>
  );
}

export function PeaksButton() {
  const [open, setOpen] = useState(false);
  return (
    <>
      <button type="button" class="button small" onClick={() => setOpen(true)}>
        Longest queues
      </button>
      {open && <PeaksDialog onClose={() => setOpen(false)} />}
    </>
  );
}
