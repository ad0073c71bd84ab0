/** Runs the `cases` of `sdk/conformance/local.json`. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Limit, Load } from "../src/index.js";
import { LocalLimiter } from "../src/local.js";
import { conformance } from "./harness.js";

type Step = { at_ms: number; load: Load; times?: number; used?: Load; wait_ms?: number; expect: string };
type Case = { name: string; fraction: number; limits: Record<string, Limit>; steps: Step[] };

for (const { name, fraction, limits, steps } of conformance<{ cases: Case[] }>("local.json").cases) {
  test(name, () => {
    const limiter = new LocalLimiter();
    limiter.resize(limits, fraction);
    for (const step of steps.flatMap((each): Step[] => Array(each.times ?? 1).fill(each))) {
      const waitMs = limiter.waitMs(step.load, step.at_ms);
      const result = waitMs === 0 ? "granted" : waitMs === Infinity ? "never" : "wait";
      assert.equal(result, step.expect, JSON.stringify(step));
      if (step.wait_ms !== undefined) assert.equal(Math.round(waitMs), step.wait_ms);
      if (waitMs > 0) continue;
      const release = limiter.charge(step.load, step.at_ms);
      if (step.used !== undefined) release(step.used, step.at_ms);
    }
  });
}
