// Exercises what differs between JavaScript runtimes. Arguments: a resource name and the mock's URL.
import assert from "node:assert/strict";
import process from "node:process";
import { RateQueue } from "ratequeue";

const [name, provider] = process.argv.slice(2);
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const rq = new RateQueue();
await rq.resources.put(name, {
  limits: {
    slots: { kind: "concurrency", quota: 1 },
    tokens: { kind: "rate", quota: 10_000, window_ms: 3_600_000 },
  },
});

const lease = await rq.acquire(name, { load: 0, ttlMs: 1500 });
const waiter = rq.acquire(name, { load: 0 }, (next) => next.fencingToken);
await assert.rejects(rq.acquire(name, { signal: AbortSignal.timeout(300) }), { name: "TimeoutError" });
await sleep(2000);
const token = lease.fencingToken;
await lease[Symbol.asyncDispose]();
assert.ok((await waiter) > token);

const body = JSON.stringify({ model: "m", stream: true, max_tokens: 500, messages: [{ content: "four" }] });
const response = await rq.fetch(name)(`${provider}/v1/chat/completions`, { method: "POST", body });
assert.match(await response.text(), /\[DONE]/);
// Neither a refused connection nor a form uses tokens, and the form's model names the resource.
await assert.rejects(rq.fetch(name)("http://127.0.0.1:2/v1/chat/completions", { method: "POST", body }));
const form = new FormData();
form.set("model", name);
const upload = new Request(`${provider}/v1/files`, { method: "POST", body: form });
const send = async (request) => {
  assert.equal((await rq.resources.stats(name)).held, 1);
  return new Response((await request.formData()).get("model"));
};
assert.equal(await (await rq.fetch("{model}", { provider: "openai", fetch: send })(upload)).text(), name);
await rq.acquire(name, { load: 0 }, () => {});
assert.equal((await rq.resources.stats(name)).limits.tokens.used, 21);

// A request fails in the block of a priced lease, and only there. `await using` reads the method that disposes.
await rq.resources.patch(name, { limits: { slots: { quota: 2 } }, prices: { one: "1.00" } });
const status = async () => (await rq.fetch(name, { fetch: async () => new Response() })(provider)).status;
const block = async () => {
  const held = await rq.acquire(name);
  const dispose = held[Symbol.asyncDispose].bind(held);
  return [await status(), dispose];
};
const [inside, dispose] = await block();
assert.deepEqual([inside, await status()], [400, 200]);
await dispose();

const down = new RateQueue({ url: "https://127.0.0.1:1" });
await assert.rejects(down.tryAcquire(name), { name: "Unavailable", noEffect: true });
// The process must exit without close().
console.log("ok");
