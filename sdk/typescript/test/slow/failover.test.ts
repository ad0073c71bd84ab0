import "../clock.js";
import assert from "node:assert/strict";
import { test } from "node:test";
import OpenAI from "openai-current";
import { connect, kill, startCluster, startProvider, until, usedWhenIdle } from "../harness.js";

test("no request fails or runs without a lease when the leader is killed under load", async (t) => {
  const [nodes, account] = await Promise.all([startCluster(), startProvider()]);
  const provider = await account("load", { latency_s: 0.05, limits: { requests: 1e9 } });
  const { rq } = connect(
    t,
    nodes.map((node) => node.url),
  );
  await rq.resources.put("r", {
    limits: {
      slots: { kind: "concurrency", quota: 10 },
      requests: { kind: "rate", quota: 1e6, window_ms: 3_600_000, cost: "one" },
    },
  });
  const openai = new OpenAI({
    apiKey: "test",
    baseURL: `${provider.url}/v1`,
    fetch: rq.fetch("r"),
    maxRetries: 0,
  });

  let [done, running] = [0, true];
  const failures: unknown[] = [];
  const workers = Array.from({ length: 30 }, async () => {
    while (running) {
      const job = openai.chat.completions.create({ model: "m", messages: [] });
      await job.then(
        () => done++,
        (error) => failures.push(error),
      );
    }
  });
  try {
    await until(() => done >= 100);
    const leader = (await fetch(`${nodes[0]?.url}/v1/resources/r`)).headers.get("ratequeue-leader");
    const node = nodes.find(({ url }) => url === leader);
    assert.ok(node);
    await kill(node.child);
    const before = done;
    await until(() => done >= before + 200);
  } finally {
    running = false;
    await Promise.all(workers);
  }

  assert.deepEqual(failures, []);
  assert.deepEqual(await usedWhenIdle(rq, "r"), { slots: 0, requests: done });
  assert.equal((await provider.counts()).requests, done);
});
