/** Signals, disposal, garbage collection and the checks of options, against a real node. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { describe, test } from "node:test";
import { inspect, promisify } from "node:util";
import * as api from "../src/index.js";
import { PENDING_MAX } from "../src/releases.js";
import { connect, NOWHERE, ONE_SLOT, startNode, until } from "./harness.js";

const { url } = await startNode();

/** Runs a program that has a client `rq`, and returns its output. */
function program(source: string, shellPrefix = "") {
  const index = JSON.stringify(new URL("../src/index.js", import.meta.url).href);
  const code = `import { RateQueue } from ${index}; const rq = new RateQueue(); ${source}`;
  const command = `${shellPrefix} exec "$0" --expose-gc --input-type=module -e "$1"`;
  const env = { ...process.env, RATEQUEUE_URL: url };
  return promisify(execFile)("sh", ["-c", command, process.execPath, code], { env, timeout: 60_000 });
}

describe("client", { concurrency: 4 }, () => {
  test("a callback's result and error reach the caller, as does the reason of an abort", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("reason", ONE_SLOT);
    assert.equal(await rq.acquire("reason", (lease) => lease.resource), "reason");
    await assert.rejects(
      rq.acquire("reason", () => Promise.reject(new RangeError("mine"))),
      RangeError,
    );

    await using _first = await rq.acquire("reason");
    const cancel = new AbortController();
    const onWait = () => cancel.abort(new RangeError("mine"));
    await assert.rejects(rq.acquire("reason", { signal: cancel.signal, onWait }), RangeError);
  });

  test("the signal of a lost lease has the error as its reason", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("lost", ONE_SLOT);
    await using lease = await rq.acquire("lost", { ttlMs: 1500 });
    await rq.resources.delete("lost");
    await until(() => lease.signal.aborted);
    assert.ok(lease.signal.reason instanceof api.LeaseLost);
    assert.throws(() => lease.fencingToken, api.LeaseLost);
  });

  test("a copy, a proxy and a derived object have the signal of their lease", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("derived", ONE_SLOT);
    await using lease = await rq.acquire("derived");
    const binding = new Proxy(lease, {
      get(target, key, receiver) {
        const value = Reflect.get(target, key, receiver);
        return typeof value === "function" ? value.bind(target) : value;
      },
    });
    for (const other of [{ ...lease }, new Proxy(lease, {}), binding, Object.create(lease)])
      assert.equal(other.signal, lease.signal);
  });

  test("close cancels waiters and releases leases", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("close", ONE_SLOT);
    const lease = await rq.acquire("close");
    const waiter = assert.rejects(rq.acquire("close"), /closed/);
    await until(async () => (await rq.resources.stats("close")).queue_depth);
    await rq.close();
    await waiter;
    assert.ok(lease.signal.aborted);
    const { held, queue_depth } = await connect(t, url).rq.resources.stats("close");
    assert.deepEqual([held, queue_depth], [0, 0]);
  });

  test("a disposal waits while too many background releases are pending", async (t) => {
    const { rq } = connect(t, url, { backgroundRelease: true });
    const slots = { kind: "concurrency", quota: 1000 } as const;
    await rq.resources.put("pending", { limits: { slots }, prices: { input: 1e6 } });
    const leases = await Promise.all(
      Array.from({ length: PENDING_MAX + 1 }, () => rq.acquire("pending", { load: { input: 50 } })),
    );
    const spends = leases.map(async (lease) => {
      lease.report({ input: 7 });
      await lease[Symbol.asyncDispose]();
      return lease.spend;
    });
    assert.deepEqual(await Promise.all(spends), [...Array(PENDING_MAX).fill(50), 7]);
  });

  test("a dropped lease and a lease held at exit are released", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("exit", ONE_SLOT);
    const { stderr } = await program(`
      await (async () => void (await rq.acquire("exit")))();
      const collect = setInterval(gc, 20);
      globalThis.kept = await rq.acquire("exit", { timeoutMs: 20000 });
      clearInterval(collect);`);
    assert.match(stderr, /was dropped/);
    assert.equal((await rq.resources.stats("exit")).held, 0);
  });

  test("bad input is rejected with its name before anything is sent", async (t) => {
    const { rq } = connect(t, NOWHERE);
    const bad: [object, RegExp][] = [
      [{ timeoutMs: Number.NaN }, /timeoutMs/],
      [{ timeout: 5 }, /option 'timeout'/],
      [{ onUnavailable: { local: 2 } }, /onUnavailable/],
    ];
    for (const [options, message] of bad) {
      await assert.rejects(rq.acquire("r", options), { name: "ConfigurationError", message });
    }
    assert.throws(() => rq.dailyUsage({ allowPartial: "false" as never }), /Invalid allowPartial/);
    for (const options of [
      { url: "ftp://h" },
      { url: "http://u:secret@h" },
      { url: [] },
      { apiKey: "a secret" },
    ]) {
      const isClean = (error: Error) =>
        error instanceof api.ConfigurationError && !/secret/.test(error.message);
      assert.throws(() => new api.RateQueue(options), isClean);
    }
    assert.doesNotMatch(inspect(new api.RateQueue({ url, apiKey: "secret" }), { depth: 9 }), /secret/);
  });

  test("more waiters than file descriptors all finish", async (t) => {
    await connect(t, url).rq.resources.put("many", { limits: { slots: { kind: "concurrency", quota: 20 } } });
    const { stdout, stderr } = await program(
      `const { signal } = new AbortController();
      const work = () => new Promise((resolve) => setTimeout(resolve, 10));
      const jobs = Array.from({ length: 400 }, () => rq.acquire("many", { signal }, work));
      console.log(String((await Promise.all(jobs)).length));`,
      "ulimit -n 256;",
    );
    assert.deepEqual([stdout, stderr], ["400\n", ""]);
  });
});
