import { expect, test } from "vitest";
import type { Resource, ResourceStats } from "../src/api/types.ts";
import { blocking, plain } from "../src/words/blocks.ts";
import { fastWords } from "../src/words/grants.ts";
import { NO_THROUGHPUT } from "./stats.ts";

const COMMITTED = {
  limits: { tpm: { kind: "rate", quota: 900, window_ms: 60_000, algorithm: "sliding_window" } },
  queue: { max_wait_ms: 60_000 },
} as unknown as Resource;
const FAST: Resource = { ...COMMITTED, grants: "fast" };

const stats = (fields: object) => ({ throughput: NO_THROUGHPUT, ...fields }) as ResourceStats;

test("describes the blocks and the share of fast grants", () => {
  const busy = stats({ blocks: 2, throughput: { granted_per_s: 40, fast_per_s: 30 } });
  expect(fastWords(FAST, busy)).toBe("2 blocks reserved; 75% of recent grants were fast (30/s).");
  expect(fastWords(FAST, stats({}))).toBe("No blocks are reserved; no recent grants.");
  expect(fastWords(COMMITTED, stats({ blocks: 0 }))).toBe("");
  expect(fastWords(COMMITTED, stats({ blocks: 1 }))).toBe("1 block reserved; no recent grants.");
});

test("reserved units explain a limit that is not used up", () => {
  const head = { violated: ["tpm"], needs: { tpm: 600 }, fits_in_ms: null, fits_at_release: true };
  const waiting = stats({ head, limits: { tpm: { quota: 900, capacity: 900, used: 100, reserved: 400 } } });
  expect(blocking(waiting, FAST.limits).map(plain)).toEqual([
    "`tpm` is full: 100 of 900 used, 600 needed next (400 reserved for fast grants); it waits for nodes to return their blocks",
  ]);
});
