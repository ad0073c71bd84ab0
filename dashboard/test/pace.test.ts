import { expect, test } from "vitest";
import { plain_cases } from "../../sdk/conformance/preset_cases.json";
import type { Limit, LimitStats, LogEvent, Resource, ResourceStats } from "../src/api/types.ts";
import { blocking, pieces, plain } from "../src/words/blocks.ts";
import { draftOf, type Edits, type LimitDraft, preview } from "../src/words/change.ts";
import { decisionWords } from "../src/words/decisions.ts";
import { limitWords } from "../src/words/limits.ts";
import { debitWords, paceWords, resumeWords } from "../src/words/pace.ts";
import { type Definition, OPEN_QUOTA, plainForm } from "../src/words/presets.ts";
import { type Draft, EMPTY_DRAFT, make, SHAPES, type Shape } from "../src/words/shapes.ts";
import { limitStats, NO_THROUGHPUT } from "./stats.ts";

function bucket(quota: number): Limit {
  return { kind: "rate", algorithm: "token_bucket", quota, burst: quota, window_ms: 60_000 };
}

function usage(more: Partial<LimitStats> = {}): LimitStats {
  return { ...limitStats(90_000, 100), capacity: 30_000, remaining: 0, ...more };
}

function stats(tpm: LimitStats): ResourceStats {
  return {
    queue_depth: 0,
    queue_load: 0,
    oldest_wait_ms: 0,
    held: 0,
    limits: { tpm },
    throughput: NO_THROUGHPUT,
  };
}

function resource(tpm: Limit, adaptive = true): Resource {
  return {
    name: "llm",
    placement: "eu",
    limits: { tpm },
    queue: { max_waiting: 10, max_wait_ms: 1000, claim_ms: 5000 },
    lease: { default_ttl_ms: 1, max_ttl_ms: 1 },
    feedback: { adaptive },
    version: 1,
    effective_index: 1,
  };
}

function edit(tpm: Partial<LimitDraft>, more: Partial<Edits> = {}): Edits {
  return { limits: new Map([["tpm", tpm]]), ...more };
}

function form(id: string, draft: Partial<Draft>) {
  return make(SHAPES.find((shape) => shape.id === id) as Shape, { ...EMPTY_DRAFT, name: "a", ...draft });
}

test.each(plain_cases)("the plain form of a preset: $name", ({ resource, plain }) => {
  expect(plainForm(resource as unknown as Definition)).toEqual(plain);
});

test("an open quota is shown as a number only if the resource is not adaptive", () => {
  expect(limitWords("tpm", bucket(OPEN_QUOTA), true)).toBe("as many as the provider allows a minute");
  expect(limitWords("tpm", bucket(OPEN_QUOTA - 1), true)).toContain("999,999,999,999 a minute");
  expect(limitWords("tpm", bucket(OPEN_QUOTA), false)).toContain("1,000,000,000,000 a minute");
});

test("a pace is explained", () => {
  const words = (more: Partial<LimitStats>) => paceWords("tpm", bucket(90_000), usage(more));
  expect(words({})).toBe("");
  expect(words({ pace: 30_000, pace_cause: "provider_limit" })).toBe(
    "Paced at 30,000 a minute, because the provider reports this limit.",
  );
  expect(words({ pace: 5, pace_cause: "throttled" })).toContain("rejected requests");
  expect(words({ pace: 60, pace_cause: "starting", open: true })).toContain("rises with each success");
  expect(words({ pace: 5, pace_cause: "new_cause" })).toContain("because of new_cause");
  expect(words({ open: true })).toContain("has not reported this quota");
});

test("a debit is a number, unless it is taken from an open quota", () => {
  expect(debitWords("tpm", usage())).toBe("");
  expect(debitWords("tpm", usage({ debited: 600 }))).toContain("600 are debited");
  expect(debitWords("tpm", usage({ debited: OPEN_QUOTA - 900, open: true }))).toMatch(/^\D+$/);
});

test("a waiter is explained with the pace, and never with an open ceiling", () => {
  const head = { id: "", load: 1, priority: 5, waited_ms: 0, fits_in_ms: null, fits_at_release: false };
  const words = (tpm: LimitStats) =>
    blocking({ ...stats(tpm), head: { ...head, violated: ["tpm"], needs: { tpm: 9 } } }, {}).map(plain);
  expect(words(usage({ pace: 30_000 }))).toEqual([
    "`tpm` is at its pace: 100 of 30,000 used, 9 needed next, 0 free now",
  ]);
  expect(words(usage({ open: true, capacity: OPEN_QUOTA }))).toEqual(["`tpm` blocks the first request"]);
});

test("a paced event names the limit, the pace and the cause", () => {
  const event: LogEvent = { kind: "paced", group: "eu", log_index: 1, ordinal: 1, at_ms: 0, limit: "tpm" };
  expect(decisionWords({ ...event, pace: 1200, cause: "provider_limit" })).toBe(
    "tpm at 1,200, because the provider reports this limit",
  );
  expect(decisionWords({ ...event, cause: "throttled" })).toBe("tpm is back at its quota");
});

test("a resume is offered only if it would clear something", () => {
  const words = (more: Partial<LimitStats>) => resumeWords(stats(usage(more)));
  expect(words({})).toBe("");
  expect(words({ pace: 60, pace_cause: "starting" })).toBe("");
  expect(words({ pace: 60, pace_cause: "throttled" })).toBe("Resets the pace");
  expect(words({ debited: 5 })).toBe("Clears the debits");
});

test("the command in a warning is set as code", () => {
  expect(pieces("Run `a b`.")).toEqual(["Run ", { code: "a b" }, "."]);
});

test("an open quota is an empty field, and its burst follows a new quota", () => {
  const open = resource(bucket(OPEN_QUOTA));
  expect(draftOf("tpm", bucket(OPEN_QUOTA), true)).toMatchObject({ quota: "", burst: "" });
  expect(preview(open, edit({ quota: "" }), null).lines).toEqual([]);
  const change = preview(open, edit({ quota: "500" }), null);
  expect(change.patch).toEqual({ limits: { tpm: { quota: 500, burst: 500 } } });
  expect(change.lines).toEqual([
    "tpm: as many as the provider allows a minute → 500 a minute, bursts of 500.",
  ]);

  const opened = preview(resource(bucket(500)), edit({ quota: "" }), stats(usage()));
  expect(opened.patch).toEqual({ limits: { tpm: { quota: OPEN_QUOTA, burst: OPEN_QUOTA } } });
  expect(opened.lines.join()).not.toMatch(/999|000/);
  expect(preview(resource(bucket(500), false), edit({ quota: "" }), null).errors.has("tpm")).toBe(true);
});

test("adaptive can be switched, but not off while a quota is open", () => {
  const toggle = (adaptive: boolean): Edits => ({ limits: new Map(), adaptive });
  expect(preview(resource(bucket(5), false), toggle(true), null).patch).toEqual({
    feedback: { adaptive: true },
  });
  expect(preview(resource(bucket(5)), toggle(false), null).patch).toEqual({ feedback: { adaptive: false } });
  expect(preview(resource(bucket(5)), toggle(true), null).patch).toEqual({});
  expect(preview(resource(bucket(OPEN_QUOTA)), toggle(false), null).errors.has("tpm")).toBe(true);
});

test("a new preset that is not adaptive has small bursts and needs a quota", () => {
  const { body } = form("openai", { adaptive: false });
  expect(body.feedback).not.toHaveProperty("adaptive");
  expect(body.limits.tpm).toMatchObject({ quota: 90_000, burst: 3600 });
  expect(body.usage_days).toBe(35);
  expect(form("openai", { adaptive: false, values: { rpm: "", tpm: "" } }).errors).toHaveProperty("rpm");
});

test("other shapes are adaptive only on request, and only with a rate limit", () => {
  expect(form("burst", {}).body).not.toHaveProperty("feedback");
  expect(form("burst", { adaptive: true }).body.feedback).toEqual({ adaptive: true });
  expect(form("concurrent", { adaptive: true }).body).not.toHaveProperty("feedback");
});
