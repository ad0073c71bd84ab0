/** The circuit breaker of a deployment. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Health } from "../src/health.js";

test("probes back off to a minute, and run one at a time", () => {
  const health = new Health();
  assert.deepEqual(
    [1, 2, 3].map(() => health.recordFailure(0, false)),
    [false, true, false],
  );
  let nowMs = 0;
  for (const seconds of [5, 10, 20, 40, 60, 60]) {
    nowMs += seconds * 1000;
    assert.deepEqual(
      [-1, 0, 599_000].map((ms) => health.claimProbe(nowMs + ms)),
      [false, true, false],
    );
    health.recordFailure(nowMs, true);
  }
  assert.ok(health.claimProbe(nowMs + 60_000));
  health.cancelProbe();
  assert.ok(health.claimProbe(nowMs + 60_000));
});
