// Pure functions that explain why a lease is waiting.

import type { Head, Lease, Limit, LimitStats, Pause, Resource, ResourceStats } from "../api/types.ts";
import { count, countdown, plural } from "./format.ts";
import { reserved } from "./lanes.ts";
import { isSpend, money, unitsOf } from "./money.ts";
import { textOf } from "./names.ts";
import { isUnknown } from "./pace.ts";

/** A fragment of a sentence. `code` is a user-defined name. */
export type Piece = string | { code: string };
export type Sentence = Piece[];

const code = (text: string): Piece => ({ code: text });

export function plain(sentence: Sentence): string {
  return sentence.map((piece) => (typeof piece === "string" ? piece : `\`${piece.code}\``)).join("");
}

/** `violated` names a lane's ceiling by this prefix and the name of the limit. */
const CEILING = "lane:";
/** `blocked_by` names a pause by this prefix and its cause. */
const PAUSE = "pause:";
/** The cause of a wait behind a late grant. */
const DEFERRED = "queue:deferred";
/** The cause of a wait for units that are free, but reserved for other lanes. */
const RESERVED = "queue:reserved";

function limitOf(violated: string): string {
  return violated.startsWith(CEILING) ? violated.slice(CEILING.length) : violated;
}

/** Splits a text of the server at its backticks. */
export function pieces(text: string): Sentence {
  return text.split("`").map((piece, i) => (i % 2 === 1 ? code(piece) : piece));
}

function names(limits: string[]): Sentence {
  return limits.flatMap((name, i) => {
    const before = i === 0 ? "" : i === limits.length - 1 ? " and " : ", ";
    return [before, name === limitOf(name) ? "" : "the lane's ", code(limitOf(name))].filter(Boolean);
  });
}

function rateSentence(name: string, head: Head, stats: LimitStats, limit: Limit | undefined): Sentence {
  const [most, units] = [stats.capacity, unitsOf(name, limit)];
  const need = head.needs[name] ?? 0;
  const said = `: ${units(stats.used)} of ${units(most)} used, ${units(need)} needed next`;
  // The headroom and the even spacing of grants can keep a part of the window unavailable.
  if (stats.remaining < most - stats.used - (stats.reserved ?? 0)) {
    return [code(name), " is at its pace", `${said}, ${units(stats.remaining)} free now`];
  }
  const isBurst = most < (stats.pace ?? stats.quota);
  return [isBurst ? "The burst of " : "", code(name), " is full", said];
}

function concurrencySentence(
  name: string,
  head: Head,
  stats: LimitStats,
  limit: Limit | undefined,
): Sentence {
  const [most, units] = [stats.capacity, unitsOf(name, limit)];
  const need = head.needs[name] ?? 1;
  const said = `: ${units(stats.used)} of ${units(most)} held`;
  return [code(name), " is full", said, need > 1 ? `, ${units(need)} needed next` : ""];
}

function when(head: Head, limits: Record<string, Limit>, inBlocks: boolean): string {
  const waitsForRelease = head.violated.some((name) => limits[limitOf(name)]?.kind === "concurrency");
  const alone = head.violated.length === 1;
  if (head.fits_at_release || waitsForRelease) {
    if (head.violated.some((name) => limits[limitOf(name)]?.period)) return "; it waits for the reset";
    if (inBlocks && !waitsForRelease) return "; it waits for nodes to return their blocks";
    if (!alone) return "; it fits once enough is released and the rate limits allow it";
    const need = head.needs[head.violated[0] ?? ""] ?? 1;
    if (head.violated[0]?.startsWith(CEILING)) return "; it fits once that lane releases enough";
    return need > 1 ? "; it fits once enough is released" : "; the next release grants the first request";
  }
  if (head.fits_in_ms == null) return "";
  return head.fits_in_ms === 0 ? ", fits any moment now" : `, fits in ${countdown(head.fits_in_ms)}`;
}

/** The utilization from which a row calls a limit full. A burst or a pace can block requests far below it. */
const NEARLY_FULL = 0.9;

/** Returns the short form, for a row of a list whose gauge shows `utilization`. */
export function briefly(head: Head, utilization = 1): Sentence {
  if (head.violated.length === 0) return ["about to be granted"];
  const full: Sentence =
    utilization < NEARLY_FULL
      ? ["waits for ", ...names(head.violated)]
      : [...names(head.violated), head.violated.length === 1 ? " is full" : " are full"];
  if (head.fits_in_ms == null) return [...full, ", next at a release"];
  // A wait of less than a second ends before it can be read.
  return head.fits_in_ms < 1_000 ? full : [...full, `, next in ${countdown(head.fits_in_ms)}`];
}

/**
 * Explains what blocks the head of the queue, in one sentence per limit. The last sentence says when that
 * ends.
 */
export function blocking(
  stats: ResourceStats,
  limits: Record<string, Limit>,
  lanes?: Resource["lanes"],
): Sentence[] {
  const { head } = stats;
  if (!head) return [];
  if (head.violated.length === 0) return [["The first request is about to be granted"]];

  const sentences = head.violated.map((name): Sentence => {
    if (name !== limitOf(name))
      return ["The first request's lane has reached its maximum of ", code(limitOf(name))];
    const limit = limits[name];
    const now = stats.limits[name];
    if (!now || isUnknown(now)) return [code(name), " blocks the first request"];
    const most = now.capacity;
    const reserves = reserved(lanes, name);
    if (reserves > 0 && now.remaining >= (head.needs[name] ?? 1)) {
      return ["Other lanes reserve the rest of ", code(name), `: ${count(now.used)} of ${count(most)} used`];
    }
    const sentence = (limit?.kind === "concurrency" ? concurrencySentence : rateSentence)(
      name,
      head,
      now,
      limit,
    );
    if (now.reserved) sentence.push(` (${count(now.reserved)} reserved for fast grants)`);
    return reserves > 0 ? [...sentence, ` (lanes reserve ${count(reserves)})`] : sentence;
  });
  const inBlocks = head.violated.some((name) => stats.limits[name]?.reserved);
  sentences[sentences.length - 1]?.push(when(head, limits, inBlocks));
  return sentences;
}

function ceilingsOf(lease: Lease): string[] {
  return (lease.blocked_by ?? []).filter((cause) => cause.startsWith(CEILING));
}

/** The most lanes that are named for being at their ceilings. */
const CAPPED_LANES_MAX = 3;

/** Names the lanes whose first waiter is held back by a ceiling, apart from that of the head. */
export function cappedLanes(queue: Lease[], head: Head | null | undefined): Sentence[] {
  const firsts = new Map<string, Lease>();
  for (const lease of queue) {
    const lane = lease.lane ?? "default";
    if (!firsts.has(lane)) firsts.set(lane, lease);
  }
  const capped = [...firsts].filter(([, lease]) => lease.id !== head?.id && ceilingsOf(lease).length > 0);
  const sentences = capped.slice(0, CAPPED_LANES_MAX).map(([lane, lease]): Sentence => {
    return [
      "Lane ",
      code(textOf(lane)),
      " has reached its maximum of ",
      ...names(ceilingsOf(lease).map(limitOf)),
    ];
  });
  const more = capped.length - sentences.length;
  return more > 0 ? [...sentences, [`The same holds for ${plural(more, "more lane")}`]] : sentences;
}

/** A pause with its cause and its end. `passed`: milliseconds since it was read. */
export function pauseWords(pause: Pause, passed: number): string {
  const cause = pause.cause === "throttled" ? " after a 429 from the provider" : "";
  const end =
    pause.remaining_ms == null ? "until resumed" : `for another ${countdown(pause.remaining_ms - passed)}`;
  return `Paused${cause} ${end}${pause.reason ? `: ${pause.reason}` : ""}`;
}

/** Problems that the limits alone do not show. */
export function alerts({ recent, skipped, deferred }: ResourceStats): string[] {
  const lines = [
    recent?.throttled && `The provider rejected ${plural(recent.throttled, "request")} in the last 10 s.`,
    recent?.timed_out && `${plural(recent.timed_out, "request")} timed out in the queue in the last 10 s.`,
    recent?.usage_warnings &&
      `${plural(recent.usage_warnings, "request")} in the last 10 s named only dimensions that no limit counts. Check their spelling.`,
    skipped && `${plural(skipped, "disconnected waiter")} still in the queue.`,
    deferred && `${plural(deferred, "late grant")} must be charged again before delivery.`,
  ];
  return lines.filter((line) => typeof line === "string");
}

/** The state of a resource whose queue is empty. */
export function idle(
  stats: ResourceStats,
  limits: Record<string, Limit>,
  settings?: Pick<Resource, "budgets" | "queue">,
): Sentence {
  const full = Object.entries(stats.limits)
    .filter(([, now]) => now.used >= now.capacity || (now.remaining === 0 && !now.reserved))
    .map(([name]) => name);
  const left = Object.entries(stats.limits).flatMap(([name, now]) =>
    isSpend(name, limits[name]) ? [now.remaining] : [],
  );
  // An exhausted budget is rarely full, because it rejects a request that does not fit as a whole.
  if (full.length === 0 && left.length > 0)
    return [
      `${money(Math.min(...left))} is left: resources that enforce this budget reject a request that may cost more`,
    ];
  if (full.length === 0) {
    const when = settings?.budgets?.length ? "if its budgets allow it" : "immediately";
    return [`No limit is full: the next request is granted ${when}`];
  }
  const state = [...names(full), full.length === 1 ? " is full" : " are full"];
  if (left.length > 0) return [...state, ": resources that enforce this budget reject its requests"];
  if (settings?.queue.max_waiting === 0 || settings?.queue.max_wait_ms === 0)
    return [...state, ": the next request is rejected, because this resource has no queue"];
  return [...state, `: the next request will wait${settings?.queue.fail_fast ? " or fail fast" : ""}`];
}

/**
 * Estimates when a lease will be granted. This needs rate limits alone, because releases cannot be predicted.
 * `passed` is the time since the lease was read, in ms.
 */
export function turn(lease: Lease, head: Head | null | undefined, passed: number): string {
  if (!head || head.fits_in_ms == null || lease.id === head.id || lease.retry_after_ms == null) return "";
  const left = lease.retry_after_ms - passed;
  return left < 1_000 ? "" : `about ${countdown(Math.ceil(left / 1_000) * 1_000)}`;
}

/** Describes the waiters behind the head, and the wait of `last`, the end of the queue, if it is known. */
export function behindHead(depth: number, last: string, hasLanes = false): string {
  if (depth < 2) return "";
  if (hasLanes)
    return `${count(depth - 1)} more ${depth === 2 ? "waits" : "wait"}; lanes take turns by weight.`;
  const said = depth === 2 ? "1 more waits behind it" : `${count(depth - 1)} more wait behind it, in order`;
  return last ? `${said}; the last gets its turn in ${last}.` : `${said}.`;
}

/** Explains why a held lease has not been delivered. */
export function whyDeferred(lease: Lease): Sentence {
  const causes = lease.blocked_by ?? [];
  if (causes.some((cause) => cause.startsWith(PAUSE))) return ["late grant: waits for the pause to end"];
  const limits = causes.filter((cause) => !["queue", DEFERRED, RESERVED].includes(cause));
  return limits.length > 0
    ? ["late grant: waits for ", ...names(limits)]
    : ["late grant: waits for its turn"];
}

/** Explains why a lease waits. `queue` is the loaded part of the queue, in order. */
export function whyWaiting(lease: Lease, queue: Lease[] | null, head: Head | null | undefined): Sentence {
  const causes = lease.blocked_by ?? [];
  if (causes.some((cause) => cause.startsWith(PAUSE))) return ["waits for the pause to end"];
  if (lease.id !== head?.id && ceilingsOf(lease).length > 0)
    return ["waits for ", ...names(ceilingsOf(lease))];
  if (causes.includes(DEFERRED)) return ["behind a late grant"];
  // Without the start of the queue, the leases ahead are unknown.
  const place = queue ? position(lease, queue, head) : ["waits for its turn"];
  return causes.includes(RESERVED) ? [...place, "; other lanes reserve what is left"] : place;
}

function position(lease: Lease, queue: Lease[], head: Head | null | undefined): Sentence {
  const nth = lease.position ?? queue.indexOf(lease) + 1;
  const hasLanes = queue.some((other) => other.lane !== lease.lane);
  if ((nth <= 1 && !hasLanes) || lease.id === head?.id) {
    if (!head) return ["first in the queue"];
    return head.violated.length
      ? ["first: waits for ", ...names(head.violated)]
      : ["first: about to be granted"];
  }
  if (hasLanes) {
    // Arrival order holds only within a lane.
    const own = queue.slice(0, queue.indexOf(lease)).filter((other) => other.lane === lease.lane).length;
    return own === 0 ? ["first in its lane"] : [`behind ${count(own)} in its lane`];
  }
  const ahead = queue.slice(0, nth - 1);
  const higher = ahead.filter((other) => (other.priority ?? 5) < (lease.priority ?? 5)).length;
  if (higher === 0) return nth === 2 ? ["next after the first"] : [`behind ${count(nth - 1)} earlier`];

  // Only when the queue is known up to this lease.
  const earlier = nth - 1 - higher;
  const said = `behind ${count(higher)} of a higher priority`;
  return earlier > 0 ? [`${said}, ${count(earlier)} earlier`] : [said];
}
