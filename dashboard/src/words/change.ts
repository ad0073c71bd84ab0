// Turns the fields of "Change limits" into a merge patch and a preview. The patch has only the fields
// that changed, so it cannot drop lanes or any other setting that the form does not show.

import type { Algorithm, Grants, Limit, Period, Resource, ResourceStats } from "../api/types.ts";
import { grantsOf } from "./grants.ts";
import { exactDuration, parseAmount, parseDuration, parseMoney } from "./input.ts";
import { costOf, costWords, isOpen, limitWords } from "./limits.ts";
import { isSpend, money, unitsOf } from "./money.ts";
import { OPEN_QUOTA } from "./presets.ts";

export interface LimitDraft {
  quota: string;
  cost: string;
  algorithm: Algorithm;
  window: string;
  burst: string;
  period: Period;
  timeZone: string;
}

/** The fields that the user has edited. */
export interface Edits {
  limits: Map<string, Partial<LimitDraft>>;
  maxWait?: string;
  grants?: Grants;
  adaptive?: boolean;
  copies?: boolean;
}

export type DraftErrors = Partial<Record<keyof LimitDraft, string | undefined>>;

export interface Change {
  patch: {
    limits?: Record<string, Record<string, unknown>>;
    queue?: { max_wait_ms: number | null };
    grants?: Grants;
    feedback?: { adaptive: boolean };
    regional_copies?: boolean;
  };
  lines: string[];
  errors: Map<string, DraftErrors>;
  maxWaitError?: string;
}

export function isAdaptive(resource: Resource): boolean {
  return resource.feedback?.adaptive === true;
}

/** The field is empty if no maximum is set. */
export function maxWaitText({ queue, uncapped_waits }: Resource): string {
  return uncapped_waits ? "" : exactDuration(queue.max_wait_ms);
}

function fieldText(name: string, limit: Limit, units: number): string {
  return isSpend(name, limit) ? money(units).replaceAll(",", "") : String(units);
}

/** An open quota, and a burst that equals the quota, are empty fields. */
export function draftOf(
  name: string,
  limit: Limit,
  adaptive: boolean,
  edits?: Partial<LimitDraft>,
): LimitDraft {
  return {
    quota: isOpen(limit, adaptive) ? "" : fieldText(name, limit, limit.quota),
    cost: costOf(limit),
    algorithm: limit.algorithm ?? "sliding_window",
    window: limit.window_ms == null ? "" : exactDuration(limit.window_ms),
    burst: limit.burst == null || limit.burst === limit.quota ? "" : fieldText(name, limit, limit.burst),
    period: limit.period ?? "day",
    timeZone: limit.time_zone ?? "UTC",
    ...edits,
  };
}

/** Returns the limit that a draft describes. The fields of other algorithms become null. */
function limitOf(
  name: string,
  limit: Limit,
  draft: LimitDraft,
  adaptive: boolean,
): { next: Limit; errors: DraftErrors } {
  const open = adaptive && limit.kind === "rate" && draft.quota.trim() === "";
  const parse = isSpend(name, draft) ? parseMoney : parseAmount;
  const quota = open ? { value: Math.max(limit.quota, OPEN_QUOTA) } : parse(draft.quota);
  const cost = draft.cost.trim();
  const next: Limit = { ...limit, quota: quota.value ?? limit.quota };
  const errors: DraftErrors = { quota: quota.error };
  if (cost === "") errors.cost = "Enter one, load, or the name of a dimension.";
  else if (cost !== costOf(limit)) next.cost = cost;
  if (limit.kind === "concurrency") return { next, errors };

  const { algorithm } = draft;
  Object.assign(next, { algorithm, window_ms: null, burst: null, period: null, time_zone: null });
  if (algorithm === "fixed_window") {
    next.period = draft.period;
    next.time_zone = draft.timeZone.trim() || "UTC";
  } else {
    const window = parseDuration(draft.window);
    next.window_ms = window.value ?? null;
    errors.window = window.value === 0 ? "The minimum is 1 ms." : window.error;
  }
  if (algorithm !== "token_bucket") {
    if (limit.overdraft) next.overdraft = null;
  } else if (draft.burst.trim() !== "") {
    const burst = parse(draft.burst);
    next.burst = burst.value ?? null;
    errors.burst = burst.error;
  } else if (limit.burst === limit.quota) {
    next.burst = next.quota;
  }
  return { next, errors };
}

function difference(limit: Limit, next: Limit): Record<string, unknown> {
  const changed = Object.entries(next).filter(
    ([key, value]) => value !== (limit[key as keyof Limit] ?? null),
  );
  return Object.fromEntries(changed);
}

/** Describes the free capacity under a new quota or burst. */
function effect(name: string, next: Limit, stats: ResourceStats | null): string {
  const now = stats?.limits[name];
  // The pace may stay below the new quota.
  if (!now || now.pace !== undefined || next.quota >= OPEN_QUOTA) return "";
  const units = unitsOf(name, next);
  const capacity = next.algorithm === "token_bucket" ? (next.burst ?? next.quota) : next.quota;
  const free = capacity - now.used;
  if (free < 0) {
    if (next.period) return ` ${units(now.used)} are used: nothing is granted until the reset.`;
    const how = next.kind === "concurrency" ? "released" : "refilled";
    return ` ${units(now.used)} are used: nothing is granted until ${units(-free + 1)} are ${how}.`;
  }
  const need = stats?.head?.needs[name];
  const room = ` ${units(now.used)} are used, so ${free === 0 ? "none" : units(free)} would be free`;
  if (need === undefined) return `${room}.`;
  return `${room}; the first request needs ${units(need)} and ${need <= free ? "would fit" : "would still wait"}.`;
}

function previewLine(
  name: string,
  [limit, next]: [Limit, Limit],
  [wasAdaptive, adaptive]: [boolean, boolean],
  stats: ResourceStats | null,
): string {
  const patch = difference(limit, next);
  const cost = (of: Limit) => ("cost" in patch ? `, ${costWords(name, of)}` : "");
  const line = `${name}: ${limitWords(name, limit, wasAdaptive)}${cost(limit)} → ${limitWords(name, next, adaptive)}${cost(next)}.`;
  if ("overdraft" in patch) return `${line} Its overdraft is removed.`;
  if (["cost", "algorithm", "period", "time_zone"].some((key) => key in patch)) return line;
  const dropped = "window_ms" in patch ? " Usage outside the new window no longer counts." : "";
  return line + effect(name, next, stats) + dropped;
}

/** Returns the patch for these edits, its description, and the errors by field. */
export function preview(resource: Resource, edits: Edits, stats: ResourceStats | null): Change {
  const change: Change = { patch: {}, lines: [], errors: new Map() };
  const wasAdaptive = isAdaptive(resource);
  const adaptive = edits.adaptive ?? wasAdaptive;

  for (const [name, limit] of Object.entries(resource.limits)) {
    const edited = edits.limits.get(name);
    // An open limit needs a quota once the resource is no longer adaptive.
    if (!edited && (adaptive || !isOpen(limit, wasAdaptive))) continue;
    const { next, errors } = limitOf(name, limit, draftOf(name, limit, wasAdaptive, edited), adaptive);
    const patch = difference(limit, next);
    if (Object.values(errors).some(Boolean)) {
      change.errors.set(name, errors);
    } else if (Object.keys(patch).length > 0) {
      change.patch.limits = { ...change.patch.limits, [name]: patch };
      change.lines.push(previewLine(name, [limit, next], [wasAdaptive, adaptive], stats));
    }
  }

  const before = resource.uncapped_waits ? null : resource.queue.max_wait_ms;
  const waitText = edits.maxWait ?? maxWaitText(resource);
  const wait = waitText.trim() ? parseDuration(waitText) : { value: null, error: undefined };
  if (wait.error !== undefined) {
    change.maxWaitError = wait.error;
  } else if (wait.value !== before) {
    const words = (ms: number | null) => (ms === null ? "none" : exactDuration(ms));
    change.patch.queue = { max_wait_ms: wait.value };
    change.lines.push(`Maximum wait: ${words(before)} → ${words(wait.value)}.`);
  }

  if (edits.grants && edits.grants !== grantsOf(resource)) {
    change.patch.grants = edits.grants;
    change.lines.push(`Grants: ${grantsOf(resource)} → ${edits.grants}.`);
  }

  if (adaptive !== wasAdaptive) {
    change.patch.feedback = { adaptive };
    change.lines.push(
      adaptive
        ? "Adaptive: off → on."
        : "Adaptive: on → off. A token bucket then admits its burst on top of its quota.",
    );
  }

  if (edits.copies !== undefined && edits.copies !== Boolean(resource.regional_copies)) {
    change.patch.regional_copies = edits.copies;
    change.lines.push(
      edits.copies
        ? "Regional copies: off → on. The usage is kept."
        : "Regional copies: on → off. Regional resources that enforce this budget then reject its requests.",
    );
  }
  return change;
}
