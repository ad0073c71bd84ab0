/** The wait that is left for a new queue position, and the wait of the local fallback. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { presets } from "../src/index.js";
import { allowedWaitMs, waitLeftMs } from "../src/waits.js";
import { connect, startNode } from "./harness.js";

const NO_TIMEOUT_MS = 2_678_400_000;
const node = await startNode();

test("a new queue position without a timeout has the largest wait", () => {
  assert.equal(waitLeftMs(NO_TIMEOUT_MS, 5000), NO_TIMEOUT_MS);
  assert.equal(waitLeftMs(30_000, 5000), 25_000);
  assert.equal(waitLeftMs(30_000, 31_000), 1);
});

test("only a max_wait that is set shortens a local wait", async (t) => {
  const { rq } = connect(t, node.url);
  const unset = await rq.resources.put("waits", presets.openai({ rpm: 5 }));
  const set = await rq.resources.patch("waits", { queue: { max_wait_ms: 60_000 } });
  const waits = [1000, 3_600_000, NO_TIMEOUT_MS];
  assert.deepEqual(
    waits.map((ms) => allowedWaitMs(unset, ms)),
    [1000, 3_600_000, 600_000],
  );
  assert.deepEqual(
    waits.map((ms) => allowedWaitMs(set, ms)),
    [1000, 60_000, 60_000],
  );
});
