import "./clock.js";
import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, NOWHERE } from "./harness.js";

// With this timeout, a request outlasts the signal below and rejects with its reason.
const LONG_MS = 600_000;
const SHORT = { retryTimeoutMs: 100 };
const UNAVAILABLE = /Cannot connect/;
const deadline = () => ({ signal: AbortSignal.timeout(10_000) });

test("retryTimeoutMs bounds the retries of a client and of one request", async (t) => {
  await assert.rejects(connect(t, NOWHERE, SHORT).rq.acquire("r", deadline()), UNAVAILABLE);

  const { rq } = connect(t, NOWHERE, { retryTimeoutMs: LONG_MS });
  await assert.rejects(rq.acquire("r", { ...SHORT, ...deadline() }), UNAVAILABLE);
  await assert.rejects(rq.tryAcquire("r", { ...SHORT, ...deadline() }), UNAVAILABLE);
  assert.equal((await rq.fetch("r", SHORT)(NOWHERE, deadline())).status, 503);
});

test("retryTimeoutMs extends the retries of tryAcquire beyond its default", async (t) => {
  const options = { retryTimeoutMs: LONG_MS, signal: AbortSignal.timeout(1500) };
  await assert.rejects(connect(t, NOWHERE).rq.tryAcquire("r", options), { name: "TimeoutError" });
});

test("an invalid retry timeout is rejected", (t) => {
  assert.throws(() => connect(t, NOWHERE, { retryTimeoutMs: -1 }), /retryTimeoutMs/);
});
