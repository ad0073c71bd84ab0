import { expect, test } from "vitest";
import type { Head, Lease, Limit, LimitStats, Resource, ResourceStats } from "../src/api/types.ts";
import { alerts, blocking, cappedLanes, plain, whyDeferred, whyWaiting } from "../src/words/blocks.ts";
import { laneRows } from "../src/words/lanes.ts";
import { burstWords, quotaUse } from "../src/words/usage.ts";
import { limitStats } from "./stats.ts";

const RPM: Limit = { kind: "rate", algorithm: "token_bucket", quota: 500, window_ms: 60_000, burst: 8 };
const NOW: LimitStats = { ...limitStats(500, 0), capacity: 8, remaining: 8 };
const HEAD = { id: "head", violated: ["rpm"], needs: { rpm: 1 }, fits_in_ms: 2_000 } as unknown as Head;

const waiter = (id: string, lane: string, ...blocked_by: string[]) => ({ id, lane, blocked_by }) as Lease;

test("a gauge shows the last window against the quota, and the burst beside it", () => {
  const now = { ...NOW, quota_used: 200 };
  expect(quotaUse(now)).toEqual({ used: 200, most: 500 });
  expect(quotaUse({ ...now, pace: 400 })).toEqual({ used: 200, most: 400 });
  expect(burstWords("rpm", RPM, now)).toBe("8 of a burst of 8 can be granted now.");
});

test("a small bucket that blocks is not mistaken for its quota", () => {
  const stats = {
    head: HEAD,
    limits: { rpm: { ...NOW, used: 8, remaining: 0 } },
  } as unknown as ResourceStats;
  expect(blocking(stats, { rpm: RPM }).map(plain)).toEqual([
    "The burst of `rpm` is full: 8 of 8 used, 1 needed next, fits in 2 s",
  ]);
});

test("a waiter names a pause, its lane's ceiling or a late grant before its position", () => {
  const why = (...causes: string[]) => {
    const queue = [waiter("head", "chat", "rpm"), waiter("own", "batch", ...causes)];
    return plain(whyWaiting(queue[1] as Lease, queue, HEAD));
  };
  expect(why("pause:manual", "lane:rpm")).toBe("waits for the pause to end");
  expect(why("rpm", "lane:rpm")).toBe("waits for the lane's `rpm`");
  expect(why("queue", "queue:deferred")).toBe("behind a late grant");
  expect(why("queue")).toBe("first in its lane");
  expect(why("rpm", "queue:reserved")).toBe("first in its lane; other lanes reserve what is left");

  const paused = waiter("head", "chat", "pause:manual");
  expect(plain(whyWaiting(paused, [paused], { ...HEAD, violated: [] }))).toBe("waits for the pause to end");
});

test("the headline names a bounded number of lanes at their ceilings", () => {
  const capped = ["a", "a", "b", "c", "d", "e"].map((lane, i) => waiter(`${i}`, lane, "lane:rpm"));
  expect(cappedLanes([waiter("head", "chat", "rpm"), ...capped], HEAD).map(plain)).toEqual([
    ...["a", "b", "c"].map((lane) => `Lane \`${lane}\` has reached its maximum of \`rpm\``),
    "The same holds for 2 more lanes",
  ]);
});

test("a deferred lease is explained", () => {
  expect(plain(whyDeferred(waiter("1", "a", "lane:rpm")))).toBe("late grant: waits for the lane's `rpm`");
  expect(alerts({ deferred: 1 } as ResourceStats)).toEqual([
    "1 late grant must be charged again before delivery.",
  ]);
});

test("a lane takes the settings of its longest prefix, and shows what is left of them", () => {
  const lanes = { "*": { weight: 1 }, "pro:*": { weight: 4, max: { rpm: 100 } } };
  const stats = {
    lanes: { "pro:ann": { granted_load: 1 }, free: { granted_load: 1 } },
    lane_limits: { "pro:ann": { max: { rpm: { quota: 100, capacity: 100, used: 60, remaining: 40 } } } },
  };
  const rows = laneRows({ lanes } as unknown as Resource, stats as unknown as ResourceStats);
  expect(rows.map(({ name, weight, limits }) => [name, weight, limits])).toEqual([
    ["free", 1, ""],
    ["pro:*", 4, ""],
    ["pro:ann", 4, "rpm: 60 of 100 used, 40 left"],
    ["*", 1, ""],
  ]);
});
