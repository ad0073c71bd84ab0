import { expect, test } from "vitest";
import type { Limit, LimitStats, LogEvent, ResourceStats } from "../src/api/types.ts";
import { blocking, pieces, plain } from "../src/words/blocks.ts";
import { decisionWords } from "../src/words/decisions.ts";
import { limitWords } from "../src/words/limits.ts";
import { debitWords, paceWords, resumeWords } from "../src/words/pace.ts";
import { OPEN_QUOTA } from "../src/words/presets.ts";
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
