/** `rq.options` across copies of the package, invalid options, and the warnings about many tenants. */

import "./clock.js";
import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { Cluster } from "../src/cluster.js";
import { ConfigurationError, RateQueue } from "../src/index.js";
import { Settings } from "../src/settings.js";
import { connect, scratch, startNode } from "./harness.js";
import { CHAT, ONE_CALL, openShop, outcome, post } from "./shop.js";

const node = await startNode();
const load = { input: 100, output: 0 };

test("an option that is undefined leaves the enclosing one", async (t) => {
  const { rq, name } = await openShop(t, node.url);
  await using lease = await rq.options({ lane: "acme" }, () => rq.acquire(name, { load, lane: undefined }));
  assert.equal(lease.lane, "acme");
});

test("options apply to every client of the process, also of another copy of the package", async (t) => {
  const { rq, name, url, spent } = await openShop(t, node.url);
  const directory = join(scratch, "copy");
  cpSync(new URL("../src", import.meta.url), join(directory, "src"), { recursive: true });
  cpSync(new URL("../../package.json", import.meta.url), join(directory, "package.json"), {
    dereference: true,
  });
  const copy: { RateQueue: typeof RateQueue } = await import(
    pathToFileURL(join(directory, "src/index.js")).href
  );
  assert.notEqual(copy.RateQueue, RateQueue);
  for (const Client of [RateQueue, copy.RateQueue]) {
    await using other = new Client({ url: node.url });
    using _ = other.install({ [url]: name });
    assert.equal(await rq.options({ lane: "acme" }, () => outcome(fetch(url + CHAT, post()))), "200");
  }
  assert.equal(await spent(), 2 * ONE_CALL);
});

test("an invalid fallback or callback fails at once", (t) => {
  const { rq } = connect(t, node.url);
  for (const create of [
    () => rq.fetch("a/{lane=}"),
    () => rq.fetch("a", { cost: 0.25 as never }),
    () => rq.fetch("a", { onRelease: "log" as never }),
    () => rq.options({ cost: () => 1 } as never, () => {}),
  ]) {
    assert.throws(create, ConfigurationError);
  }
});

test("a warning about each of many tenants does not flood the log", async () => {
  const warnings: string[] = [];
  const cluster = new Cluster(
    new Settings({ url: node.url, logger: { warn: (text) => warnings.push(text) } }),
  );
  const began = performance.now();
  const warn = (tenant: number) => cluster.warnOnce(`a response for many/${tenant} has no usage`);
  for (let tenant = 0; tenant < 2000; tenant++) warn(tenant);
  const logged = warnings.length;
  assert.ok(logged >= 1024 && logged <= 1025 + (performance.now() - began) / 1000, `${logged} warnings`);
  await sleep(1100);
  warn(2000);
  assert.equal(warnings.length, logged + 1);
});
