/** Bills are retried for ten minutes, but must not keep a process alive for that long. */

import "../clock.js";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { connect, startNode } from "../harness.js";

test("a process with several clients exits while its node hangs", async (t) => {
  const { url, child } = await startNode();
  await connect(t, url).rq.resources.put("r", {
    limits: { slots: { kind: "concurrency", quota: 4 } },
    prices: { input: 1e6 },
  });
  const script = `
    import { RateQueue } from ${JSON.stringify(new URL("../../src/index.js", import.meta.url).href)};
    import { suspend } from ${JSON.stringify(new URL("../suspend.js", import.meta.url).href)};
    const clients = [1, 2, 3, 4].map(() => new RateQueue({ url: "${url}", retryTimeoutMs: 700 }));
    const options = { load: { input: 1 }, retryTimeoutMs: 20_000 };
    const leases = await Promise.all(clients.map((rq) => rq.acquire("r", options)));
    suspend(${child.pid});
    for (const lease of leases) await lease.release({ billed: { input: 5 } });`;
  const args = ["--input-type=module", "--eval", script];
  const { stderr } = await promisify(execFile)(process.execPath, args, { timeout: 45_000 });
  assert.equal(stderr.match(/may be lost/g)?.length, 4, stderr);
});

test("a process exits while both releases and cleanups are repeated", async (t) => {
  const { url, child } = await startNode();
  await connect(t, url).rq.resources.put("r", { limits: { slots: { kind: "concurrency", quota: 4 } } });
  const script = `
    import { RateQueue } from ${JSON.stringify(new URL("../../src/index.js", import.meta.url).href)};
    import { suspend } from ${JSON.stringify(new URL("../suspend.js", import.meta.url).href)};
    const clients = [1, 2].map(() => new RateQueue({ url: "${url}", retryTimeoutMs: 700 }));
    const options = { ttlMs: 300_000, retryTimeoutMs: 20_000 };
    const leases = await Promise.all(clients.map((rq) => rq.acquire("r", options)));
    suspend(${child.pid});
    for (const lease of leases) await lease.release();
    await clients[0].acquire("r", { timeoutMs: 0 }).catch(() => {});`;
  const args = ["--input-type=module", "--eval", script];
  const { stderr } = await promisify(execFile)(process.execPath, args, { timeout: 30_000 });
  assert.match(stderr, /1 failed acquires/);
});
