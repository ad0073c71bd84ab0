/** The client against a real node. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect, promisify } from "node:util";
import * as api from "../src/index.js";
import { cli, connect, kill, NOWHERE, ONE_SLOT, scratch, startNode, until, usedWhenIdle } from "./harness.js";

const { url } = await startNode();
const HOURLY: api.Resource = { limits: { units: { kind: "rate", quota: 100, window_ms: 3_600_000 } } };

/** Runs a program that has a client `rq`, and returns its output. */
function program(source: string, shellPrefix = "") {
  const index = JSON.stringify(new URL("../src/index.js", import.meta.url).href);
  const code = `import { RateQueue } from ${index}; const rq = new RateQueue(); ${source}`;
  const command = `${shellPrefix} exec "$0" --expose-gc --input-type=module -e "$1"`;
  const env = { ...process.env, RATEQUEUE_URL: url };
  return promisify(execFile)("sh", ["-c", command, process.execPath, code], { env, timeout: 60_000 });
}

describe("client", { concurrency: 4 }, () => {
  test("a callback's lease is released with its usage, also when it throws", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("a/b:[c]", HOURLY);
    assert.equal(await rq.acquire("a/b:[c]", { load: 30 }, (lease) => lease.charged.units), 30);
    const failing = rq.acquire("a/b:[c]", { load: 30 }, (lease) => {
      lease.report(5);
      throw new RangeError("mine");
    });
    await assert.rejects(failing, RangeError);
    assert.deepEqual(await usedWhenIdle(rq, "a/b:[c]"), { units: 35 });
    await assert.rejects(rq.acquire("a/b:[c]", { load: 101 }), api.LoadTooLarge);
  });

  test("waiters are granted by priority, and an aborted one leaves the queue", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("queue", ONE_SLOT);
    const order: number[] = [];
    const queued = (depth: number) =>
      until(async () => (await rq.resources.stats("queue")).queue_depth === depth);
    let waiters: Promise<unknown>;
    {
      await using first = await rq.acquire("queue");
      assert.ok(first.fencingToken > 0);
      assert.equal(await rq.tryAcquire("queue"), null);
      await assert.rejects(rq.acquire("queue", { timeoutMs: 50 }), api.WaitTimeout);
      waiters = Promise.all(
        [7, 2].map((priority) => rq.acquire("queue", { priority }, () => order.push(priority))),
      );
      const cancel = new AbortController();
      const cancelled = rq.acquire("queue", { signal: cancel.signal });
      await queued(3);
      cancel.abort(new RangeError("mine"));
      await assert.rejects(cancelled, RangeError);
      await queued(2);
    }
    await waiters;
    assert.deepEqual(order, [2, 7]);
  });

  test("heartbeats keep a lease, and its signal fires when the server ends it", async (t) => {
    const { rq, warnings } = connect(t, url);
    await rq.resources.put("beat", ONE_SLOT);
    await using lease = await rq.acquire("beat", { ttlMs: 1500 });
    await sleep(2000);
    lease.check();
    await rq.resources.delete("beat");
    await until(() => lease.signal.aborted);
    assert.ok(lease.signal.reason instanceof api.LeaseLost);
    assert.throws(() => lease.fencingToken, api.LeaseLost);
    assert.equal(warnings.length, 1);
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

  test("resources are managed with versions", async (t) => {
    const { rq } = connect(t, url);
    const { version } = await rq.resources.put("managed", ONE_SLOT, { createOnly: true });
    await assert.rejects(rq.resources.put("managed", ONE_SLOT, { createOnly: true }), api.Conflict);
    await rq.resources.patch("managed", { limits: { slots: { quota: 2 } } }, { ifVersion: version });
    await assert.rejects(rq.resources.patch("managed", {}, { ifVersion: version }), api.Conflict);
    assert.equal((await rq.resources.get("managed")).limits.slots?.quota, 2);

    await using lease = await rq.acquire("managed", { metadata: { job: "é" } });
    const found: unknown[] = [];
    for await (const each of rq.resources.leases("managed", "held")) found.push(each.id, each.metadata);
    for await (const each of rq.resources.list()) if (each.name === "managed") found.push(each.version);
    assert.deepEqual(found, [lease.id, { job: "é" }, version + 1]);
    await assert.rejects(rq.resources.get("missing"), api.NotFound);
  });

  test("bad input is rejected with its name before anything is sent", async (t) => {
    const { rq } = connect(t, NOWHERE);
    const bad: [string, object, RegExp][] = [
      ["a b", {}, /resource name/],
      ["..", {}, /resource name/],
      ["r", { load: 1.5 }, /load 1\.5/],
      ["r", { load: { Input: 1 } }, /dimension 'Input'/],
      ["r", { priority: 10 }, /priority 10/],
      ["r", { timeoutMs: Number.NaN }, /timeoutMs/],
      ["r", { timeout: 5 }, /option 'timeout'/],
      ["r", { metadata: { a: 1 } }, /metadata/],
      ["r", { idempotencyKey: "a\r\nb" }, /idempotencyKey/],
      ["r", { onUnavailable: { local: 2 } }, /onUnavailable/],
    ];
    for (const [name, options, message] of bad) {
      await assert.rejects(rq.acquire(name, options), { name: "ConfigurationError", message });
    }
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
    await assert.rejects(
      rq.tryAcquire("r", { retryTimeoutMs: 100 }),
      /Cannot connect to http:\/\/127.0.0.1:1/,
    );
  });

  test("the delay of too-many-requests is honored", async (t) => {
    const times: number[] = [];
    const server = createServer((_, response) => {
      const first = times.push(performance.now()) === 1;
      response
        .writeHead(first ? 429 : 200)
        .end(first ? '{"code":"too-many-requests","retry_after_ms":400}' : "{}");
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    await connect(t, `127.0.0.1:${(server.address() as AddressInfo).port}`).rq.resources.stats("r");
    assert.ok(Number(times[1]) - Number(times[0]) >= 400);
  });

  test("tryAcquire gives up a deferred grant instead of waiting for it", async (t) => {
    const paths: unknown[] = [];
    const server = createServer((request, response) => {
      paths.push(request.url);
      response.writeHead(202).end('{"id":"g.1","resource":"r","state":"waiting","deferred":true}');
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    const { rq } = connect(t, `127.0.0.1:${(server.address() as AddressInfo).port}`);
    assert.equal(await rq.tryAcquire("r"), null);
    await rq.close();
    assert.deepEqual(paths, ["/v1/resources/r/acquire", "/v1/leases/g.1/release"]);
  });

  test("the local fallback enforces a share of the last known limits", async (t) => {
    const node = await startNode();
    const { rq, warnings } = connect(t, node.url, { onUnavailable: { local: 0.5 } });
    await rq.resources.put("r", { limits: { ...HOURLY.limits, slots: { kind: "concurrency", quota: 2 } } });
    await kill(node.child);
    const lease = await rq.tryAcquire("r", { load: 30 });
    assert.equal(lease?.degraded, true);
    assert.equal(await rq.tryAcquire("r"), null);
    const next = rq.acquire("r", { load: 20 }, (each) => each.degraded);
    await lease.release();
    assert.equal(await next, true);
    await assert.rejects(rq.acquire("r", { timeoutMs: 20 }), api.WaitTimeout);
    await assert.rejects(rq.acquire("r", { load: 51 }), /exceeds the local share/);
    await assert.rejects(rq.tryAcquire("unknown"), /no limits are known/);
    assert.match(warnings.join(), /continues with local limits/);
  });

  test("replaced CA and key files are read again", async (t) => {
    const [certs, other, ca, keyFile] = ["certs", "other", "ca.crt", "key"].map((name) =>
      join(scratch, name),
    ) as [string, string, string, string];
    for (const dir of [certs, other]) cli("cert", "ca", "--name", "dev", "--dir", dir);
    cli("cert", "node", "--id", "1", "--dir", certs);
    const node = await startNode("--certs", certs, "--auth=on");
    const key = await until(() => /rq_\w+_[\w-]+(?=\s)/.exec(node.output())?.[0]);
    copyFileSync(join(other, "ca.crt"), ca);
    writeFileSync(keyFile, "rq_wrong");

    const { rq } = connect(t, new URL(node.url).host, { ca, apiKey: `@${keyFile}` });
    await assert.rejects(rq.tryAcquire("r"), /TLS handshake .* failed/);
    copyFileSync(join(certs, "ca.crt"), ca);
    await assert.rejects(rq.acquire("r"), api.AuthError);
    writeFileSync(keyFile, `${key}\n`);
    assert.equal((await rq.resources.put("r", ONE_SLOT)).version, 1);
    assert.match(connect(t, url, { ca }).warnings.join(), /not encrypted/);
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
