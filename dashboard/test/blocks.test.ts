import { describe, expect, test } from "vitest";
import type { Head, Lease, Limit, ResourceStats } from "../src/api/types.ts";
import { behindHead, blocking, briefly, idle, plain, turn, whyWaiting } from "../src/words/blocks.ts";
import { limitStats, NO_THROUGHPUT } from "./stats.ts";

const LIMITS: Record<string, Limit> = {
  tpm: { kind: "rate", quota: 90_000, window_ms: 60_000 },
  rpm: { kind: "rate", quota: 500, window_ms: 60_000, cost: "one" },
  slots: { kind: "concurrency", quota: 20 },
};

const HEAD: Head = {
  id: "eu.1",
  load: 2000,
  priority: 5,
  waited_ms: 900,
  violated: ["tpm"],
  needs: { tpm: 2000, rpm: 1, slots: 1 },
  fits_in_ms: 4100,
  fits_at_release: false,
};

function stats(head: Partial<Head> | null, used: Record<string, number> = {}): ResourceStats {
  const limits = Object.fromEntries(
    Object.entries(LIMITS).map(([name, limit]) => [name, limitStats(limit.quota, used[name] ?? 0)]),
  );
  return {
    queue_depth: head ? 1 : 0,
    queue_load: 0,
    oldest_wait_ms: 0,
    held: 0,
    limits,
    throughput: NO_THROUGHPUT,
    head: head ? { ...HEAD, ...head } : null,
  };
}

const said = (of: ResourceStats) => blocking(of, LIMITS).map(plain);

describe("what blocks", () => {
  test("a rate that is full", () => {
    expect(said(stats({}, { tpm: 90_000 }))).toEqual([
      "`tpm` is full: 90,000 of 90,000 used, 2,000 needed next, fits in 4.1 s",
    ]);
  });

  test("a rate that has some room, but too little", () => {
    expect(said(stats({}, { tpm: 89_400 }))).toEqual([
      "`tpm` is full: 89,400 of 90,000 used, 2,000 needed next, fits in 4.1 s",
    ]);
  });

  test("concurrency that is full", () => {
    const head = { violated: ["slots"], fits_in_ms: null, fits_at_release: true };
    expect(said(stats(head, { slots: 20 }))).toEqual([
      "`slots` is full: 20 of 20 held; the next release grants the first request",
    ]);
  });

  test("a rate and concurrency at once", () => {
    const head = { violated: ["rpm", "slots"], fits_in_ms: null, fits_at_release: true };
    expect(said(stats(head, { rpm: 500, slots: 20 }))).toEqual([
      "`rpm` is full: 500 of 500 used, 1 needed next",
      "`slots` is full: 20 of 20 held; it fits once enough is released and the rate limits allow it",
    ]);
  });

  test("in a few words", () => {
    const brief = (head: Partial<Head>) => plain(briefly({ ...HEAD, ...head }));
    expect(plain(briefly({ ...HEAD, violated: ["tpm"], fits_in_ms: 5 }, 0.44))).toBe("waits for `tpm`");
    expect(brief({})).toBe("`tpm` is full, next in 4.1 s");
    expect(brief({ fits_in_ms: 900 })).toBe("`tpm` is full");
    expect(brief({ violated: ["rpm", "slots"], fits_in_ms: null })).toBe(
      "`rpm` and `slots` are full, next at a release",
    );
    expect(brief({ violated: [] })).toBe("about to be granted");
  });

  test("what the others wait for", () => {
    expect(behindHead(1, "")).toBe("");
    expect(behindHead(2, "")).toBe("1 more waits behind it.");
    expect(behindHead(8, "about 9 s")).toBe(
      "7 more wait behind it, in order; the last gets its turn in about 9 s.",
    );
  });

  test("a time that has run down is no contradiction", () => {
    expect(said(stats({ fits_in_ms: 0 }, { tpm: 89_400 }))[0]).toMatch(/, fits any moment now$/);
    expect(said(stats({ fits_in_ms: 540 }, { tpm: 89_400 }))[0]).toMatch(/, fits in 0.6 s$/);
  });

  test("nothing, for a moment", () => {
    expect(said(stats({ violated: [] }))).toEqual(["The first request is about to be granted"]);
  });

  test("nobody waits", () => {
    expect(plain(idle(stats(null), LIMITS))).toBe(
      "No limit is full: the next request is granted immediately",
    );
    expect(plain(idle(stats(null, { slots: 20 }), LIMITS))).toBe(
      "`slots` is full: the next request will wait",
    );
  });
});

describe("why a lease waits", () => {
  const lease = (position: number, priority = 5): Lease => ({
    id: `eu.${position}`,
    resource: "a",
    state: "waiting",
    position,
    priority,
  });

  test("as the head", () => {
    const queue = [lease(1)];
    expect(plain(whyWaiting(queue[0] as Lease, queue, HEAD))).toBe("first: waits for `tpm`");
  });

  test("next after the first, and behind earlier ones", () => {
    const queue = [lease(1), lease(2), lease(3)];
    expect(plain(whyWaiting(queue[1] as Lease, queue, HEAD))).toBe("next after the first");
    expect(plain(whyWaiting(queue[2] as Lease, queue, HEAD))).toBe("behind 2 earlier");
  });

  test("behind a higher priority", () => {
    const queue = [lease(1, 0), lease(2, 0), lease(3), lease(4)];
    expect(plain(whyWaiting(queue[2] as Lease, queue, HEAD))).toBe("behind 2 of a higher priority");
    expect(plain(whyWaiting(queue[3] as Lease, queue, HEAD))).toBe(
      "behind 2 of a higher priority, 1 earlier",
    );
  });

  test("about when, where rates alone decide", () => {
    const waits = { ...lease(3), retry_after_ms: 12_300 };
    expect(turn(waits, HEAD, 0)).toBe("about 13 s");
    expect(turn(waits, HEAD, 5_000)).toBe("about 8 s");
    expect(turn(waits, HEAD, 12_000)).toBe("");
    expect(turn(waits, { ...HEAD, fits_in_ms: null, fits_at_release: true }, 0)).toBe("");
  });
});
