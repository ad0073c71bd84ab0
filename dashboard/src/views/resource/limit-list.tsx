import type { Limit, LimitStats, Resource } from "../../api/types.ts";
import type { Snapshot } from "../../live/resource.ts";
import { tick } from "../../live/ticker.ts";
import { Meter, Words } from "../../ui/parts.tsx";
import { pieces } from "../../words/blocks.ts";
import { duration, moment } from "../../words/format.ts";
import { fastWords } from "../../words/grants.ts";
import { costWords, isOpen, limitWords, queueWords } from "../../words/limits.ts";
import { unitsOf } from "../../words/money.ts";
import { debitWords, isUnknown, paceWords } from "../../words/pace.ts";
import { burstWords, quotaUse } from "../../words/usage.ts";

function Usage({
  name,
  limit,
  open,
  now,
}: {
  name: string;
  limit: Limit;
  open: boolean;
  now: LimitStats | undefined;
}) {
  const units = unitsOf(name, limit);
  const { used, most } = now ? quotaUse(now) : { used: undefined, most: limit.quota };
  if (now ? isUnknown(now) : open) {
    return (
      <div class="limit-use">
        <span>
          <b class="num">{units(used)}</b> used
        </span>
      </div>
    );
  }
  const reserved = now?.reserved ?? 0;
  return (
    <div class="limit-use">
      <span>
        <b class="num">{units(used)}</b> of {units(most)} {limit.kind === "rate" ? "used" : "held"}
        {reserved > 0 && (
          <>
            , <b class="num">{units(reserved)}</b> reserved
          </>
        )}
      </span>
      <Meter
        ratio={used === undefined ? null : used / Math.max(1, most)}
        extra={reserved / Math.max(1, most)}
      />
    </div>
  );
}

function Notes({ name, limit, now }: { name: string; limit: Limit; now: LimitStats }) {
  const burst = isUnknown(now) ? "" : burstWords(name, limit, now);
  const notes = [burst, paceWords(name, limit, now), debitWords(name, now, limit)].filter(Boolean).join(" ");
  return (
    <>
      {notes && <p class="why">{notes}</p>}
      {now.warning && (
        <p class="why warn-text break">
          <Words of={pieces(now.warning)} />
        </p>
      )}
    </>
  );
}

function NextReset({ at }: { at: number }) {
  tick.value;
  // Periods start on a whole minute, so rounding removes the delay of the response.
  const exact = Math.round(at / 60_000) * 60_000;
  return (
    <p class="why">
      Next reset in {duration(at - Date.now())}, at {moment(exact).slice(0, -3)} your time
    </p>
  );
}

interface Props {
  resource: Resource;
  /** Undefined for a template or an idle instance, and null until a resource's usage is read. */
  snapshot?: Snapshot | null;
  isBudget: boolean;
}

/** The limits of a resource with their usage. */
export function LimitList({ resource, snapshot, isBudget }: Props) {
  const adaptive = resource.feedback?.adaptive;
  const fast = snapshot && fastWords(resource, snapshot.stats);
  return (
    <section class="card limits" aria-label="Limits">
      <h2>Limits</h2>
      <ul>
        {Object.entries(resource.limits).map(([name, limit]) => {
          const now = snapshot?.stats.limits[name];
          const resetsIn = limit.period && snapshot?.stats.resets_in_ms?.[name];
          return (
            <li key={name} data-limit={name}>
              <div class="limit-head">
                <code>{name}</code>
                <span class="limit-words" title={costWords(name, limit)}>
                  {limitWords(name, limit, adaptive)}
                </span>
              </div>
              {snapshot !== undefined && (
                <Usage name={name} limit={limit} open={isOpen(limit, adaptive)} now={now} />
              )}
              {now && <Notes name={name} limit={limit} now={now} />}
              {snapshot && resetsIn != null && <NextReset at={snapshot.readAt + resetsIn} />}
            </li>
          );
        })}
      </ul>
      {fast && (
        <p class="note" data-testid="fast">
          {fast}
        </p>
      )}
      {!isBudget && <p class="note">{queueWords(resource)}</p>}
    </section>
  );
}
