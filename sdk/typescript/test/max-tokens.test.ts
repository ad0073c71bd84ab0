/** `max_tokens` against limits whose window is above a minute. */

import "./clock.js";
import assert from "node:assert/strict";
import { test } from "node:test";
import type { FetchOptions, Limit, RateQueue, Resource } from "../src/index.js";
import { connect, kill, NOWHERE, startNode, until, usedWhenIdle } from "./harness.js";

const { url } = await startNode();

const day: Limit = { kind: "rate", quota: 20_000, window_ms: 86_400_000 };
const MIRROR: Resource = {
  limits: { day, minute: { ...day, window_ms: 60_000 } },
  feedback: { adaptive: true },
};
const USAGE = { usage: { prompt_tokens: 10, completion_tokens: 40 } };
const compatible = async () => Response.json(USAGE);
const openai = async () => Response.json(USAGE, { headers: { "openai-processing-ms": "5" } });
const withoutUsage = async () => Response.json({});

async function ask(rq: RateQueue, name: string, options: FetchOptions): Promise<number> {
  const body = JSON.stringify({ max_tokens: 2000, messages: [{ content: "four".repeat(10) }] });
  const response = await rq.fetch(name, options)(`${NOWHERE}/v1/chat/completions`, { method: "POST", body });
  await response.text();
  return response.status;
}

test("concurrent first requests reserve their maximum", async (t) => {
  const [admin, { rq }] = [connect(t, url).rq, connect(t, url)];
  await admin.resources.put("plain", { limits: { day } });
  await admin.templates.put("new", { match: "new/*", limits: { day } });
  for (const name of ["plain", "new/m"]) {
    const arrived = until(async () => {
      const stats = await admin.resources.stats(name).catch(() => undefined);
      return stats && stats.held + stats.queue_depth === 15 ? stats : undefined;
    });
    await Promise.all(
      Array.from({ length: 15 }, () => ask(rq, name, { fetch: () => arrived.then(compatible) })),
    );
    assert.equal((await arrived).limits.day?.used, 9 * 2010);
    assert.deepEqual(await usedWhenIdle(rq, name), { day: 15 * 50 });
  }
});

test("a maximum above a ceiling or a budget is not reserved", async (t) => {
  const { rq } = connect(t, url);
  await rq.resources.put("small", { limits: { day: { ...day, quota: 400 } } });
  await rq.resources.put("ceiling", { limits: { day }, lanes: { "*": { max: { day: 400 } } } });
  await rq.resources.put("budget", { limits: { day }, budgets: ["small"] });
  for (const name of ["ceiling", "budget"]) assert.equal(await ask(rq, name, { fetch: compatible }), 200);
});

test("an unknown output costs its estimate, also in the local fallback", async (t) => {
  const node = await startNode();
  const { rq } = connect(t, node.url);
  await rq.resources.put("r", { limits: { day } });
  await ask(rq, "r", { fetch: withoutUsage });
  assert.deepEqual(await usedWhenIdle(rq, "r"), { day: 210 });

  await kill(node.child);
  const options = { fetch: withoutUsage, onUnavailable: { local: 0.025 }, retryTimeoutMs: 200, timeoutMs: 0 };
  for (const status of [200, 200, 429]) assert.equal(await ask(rq, "r", options), status);
});

test("only the minute keeps the charge on arrival", async (t) => {
  const { rq } = connect(t, url);
  await rq.resources.put("mirror", MIRROR);
  await ask(rq, "mirror", { fetch: openai });
  assert.deepEqual(await usedWhenIdle(rq, "mirror"), { day: 50, minute: 2000 });
});
