import { expect, test } from "vitest";
import type { Head, Lease, Resource, ResourceStats } from "../src/api/types.ts";
import { blocking, briefly, plain, whyWaiting } from "../src/words/blocks.ts";
import { laneChange } from "../src/words/lane-change.ts";
import { laneRows, shareWords } from "../src/words/lanes.ts";

const RESOURCE = {
  limits: { tpm: { kind: "rate", quota: 900, window_ms: 60_000 } },
  lanes: { "*": { weight: 2, max_waiting: 5 }, web: { weight: 4, max: {}, reserve: { tpm: 200 } } },
} as unknown as Resource;

const usage = (granted_load: number) => ({ weight: 1, queue_depth: 0, held: 0, granted: 1, granted_load });

test("a lane without settings takes those of *, whatever its name", () => {
  const stats = { lanes: { web: usage(30), constructor: usage(10) } } as unknown as ResourceStats;
  const rows = laneRows(RESOURCE, stats).map(({ name, weight, settings, share }) => [
    name,
    weight,
    settings,
    share,
  ]);
  expect(rows).toEqual([
    ["constructor", 2, "up to 5 waiting", 0.25],
    ["web", 4, "reserves tpm 200", 0.75],
    ["*", 2, "up to 5 waiting", null],
  ]);
});

test("a lane's patch has only the fields that changed", () => {
  const patch = (lane: string, label: string, text: string) =>
    laneChange(RESOURCE, lane, new Map([[label, text]])).patch;
  expect(patch("new", "Weight", "3")).toEqual({ lanes: { new: { weight: 3 } } });
  expect(patch("web", "Reserve of tpm", "")).toEqual({ lanes: { web: { reserve: { tpm: null } } } });
});

test("the largest share is explained only if another active lane has a higher weight", () => {
  const explain = (lanes: object) => shareWords(laneRows(RESOURCE, { lanes } as ResourceStats));
  expect(explain({ web: usage(10), "a%7C1": usage(30) })).toMatch(/^Lane a\|1 has the largest share despite/);
  expect(explain({ web: usage(30), batch: usage(10) })).toBe("");
  expect(explain({ web: usage(10), batch: usage(10) })).toBe("");
  expect(explain({ batch: usage(10) })).toBe("");
  expect(explain({ web: usage(0), batch: usage(0) })).toBe("");
});

test("a ceiling and a reserve explain a limit that is not used up", () => {
  const head = (violated: string) =>
    ({ violated: [violated], needs: { tpm: 50 }, fits_in_ms: 2_000 }) as unknown as Head;
  const explain = (violated: string, remaining = 0) => {
    const stats = {
      head: head(violated),
      limits: { tpm: { quota: 900, capacity: 900, used: 900 - remaining, remaining } },
    } as unknown as ResourceStats;
    return blocking(stats, RESOURCE.limits, RESOURCE.lanes).map(plain);
  };
  expect(explain("tpm")).toEqual([
    "`tpm` is full: 900 of 900 used, 50 needed next (lanes reserve 200), fits in 2 s",
  ]);
  expect(explain("tpm", 200)).toEqual([
    "Other lanes reserve the rest of `tpm`: 700 of 900 used, fits in 2 s",
  ]);
  expect(explain("lane:tpm")).toEqual([
    "The first request's lane has reached its maximum of `tpm`, fits in 2 s",
  ]);
  expect(plain(briefly(head("lane:tpm")))).toBe("the lane's `tpm` is full, next in 2 s");
});

test("with several lanes, a lease waits behind those of its own", () => {
  const queue = ["a", "b", "a"].map((lane, i) => ({ id: `${i}`, position: i + 1, lane }) as Lease);
  expect(queue.slice(1).map((lease) => plain(whyWaiting(lease, queue, null)))).toEqual([
    "first in its lane",
    "behind 1 in its lane",
  ]);
});
