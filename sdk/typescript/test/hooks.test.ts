/** Programs that mock or trace `node:http` see every request of the client. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import http from "node:http";
import { createRequire, syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { RateQueue } from "../src/index.js";
import { cli, connect, PACKAGE, scratch, serve, startNode } from "./harness.js";

const run = promisify(execFile);
const certs = join(scratch, "certs");
const ca = join(certs, "ca.crt");
cli("cert", "ca", "--name", "dev", "--dir", certs);
cli("cert", "node", "--id", "1", "--dir", certs);
const commonJs = ["--noCheck", "--module", "commonjs", "--moduleResolution", "bundler", "--outDir", scratch];
const [plain, secure] = await Promise.all([
  startNode(),
  startNode("--certs", certs, "--auth=off"),
  run(join(PACKAGE, "node_modules/.bin/tsc"), ["-p", join(PACKAGE, "tsconfig.build.json"), ...commonJs]),
]);
for (const options of [{ url: plain.url }, { url: secure.url, ca }]) {
  await using rq = new RateQueue(options);
  await rq.resources.put("r", { limits: { slots: { kind: "concurrency", quota: 100 } } });
}

const PROGRAM = fileURLToPath(new URL("hooks-program.js", import.meta.url));
const FILES = { ESM: new URL("../src/index.js", import.meta.url).href, CommonJS: join(scratch, "index.js") };
// Each pair of values occurs once.
const SETUPS = [
  ["before", "ESM", "HTTP"],
  ["before", "CommonJS", "TLS"],
  ["after", "ESM", "TLS"],
  ["after", "CommonJS", "HTTP"],
] as const;

for (const library of ["msw", "nock", "opentelemetry"]) {
  for (const [order, format, scheme] of SETUPS) {
    test(`${library}, started ${order} the import of ${format}, sees each request over ${scheme}`, async () => {
      const args = [PROGRAM, library, order, FILES[format], scheme === "TLS" ? secure.url : plain.url];
      const env = { ...process.env, NODE_EXTRA_CA_CERTS: ca };
      const { stdout } = await run(process.execPath, args, { env, timeout: 60_000 });
      const seen = ["acquire", "release", "acquire", "release"];
      assert.deepEqual(JSON.parse(stdout), { seen, parsesAfterStop: 0 });
    });
  }
}

/** Returns a function that sends three requests, the first on a connection that already bypasses `node:http`. */
async function warmedUp(t: TestContext): Promise<() => Promise<void>> {
  const { rq } = connect(t, plain.url);
  const send = async () => {
    for (let n = 0; n < 3; n++) await rq.resources.stats("r");
  };
  await send();
  return send;
}

for (const name of ["http.client.request.start", "http.client.response.finish"]) {
  test(`a subscriber of ${name} sees each request`, async (t) => {
    const send = await warmedUp(t);
    const listener = t.mock.fn();
    subscribe(name, listener);
    t.after(() => unsubscribe(name, listener));
    await send();
    assert.equal(listener.mock.callCount(), 3);
  });
}

for (const [owner, method] of [
  ["Agent", "addRequest"],
  ["ClientRequest", "onSocket"],
  ["ClientRequest", "setHeader"],
  ["ClientRequest", "emit"],
  ["ClientRequest", "end"],
  ["OutgoingMessage", "end"],
] as const) {
  test(`a wrapper of ${owner}.prototype.${method} sees each request`, async (t) => {
    const send = await warmedUp(t);
    const prototype: object = http[owner].prototype;
    const original = Reflect.get(prototype, method);
    const isOwn = Object.hasOwn(prototype, method);
    const requests = new Set<unknown>();
    Reflect.set(prototype, method, function (this: unknown, ...args: unknown[]) {
      requests.add(owner === "Agent" ? args[0] : this);
      return original.apply(this, args);
    });
    t.after(() =>
      isOwn ? Reflect.set(prototype, method, original) : Reflect.deleteProperty(prototype, method),
    );
    await send();
    assert.equal(requests.size, 3);
  });
}

test("a mock that stops during a request gets no later request", async (t) => {
  const require = createRequire(import.meta.url);
  const msw: typeof import("msw") = require("msw");
  const { setupServer }: typeof import("msw/node") = require("msw/node");
  const url = await serve(t, (_, response) => response.end('{"held":2}'));
  const stop = () => {
    server.close();
    syncBuiltinESMExports();
  };
  const server = setupServer(
    msw.http.get(`${url}/*`, () => {
      stop();
      return msw.HttpResponse.json({ held: 1 }, { headers: { connection: "keep-alive" } });
    }),
  );
  server.listen({ onUnhandledRequest: "error" });
  syncBuiltinESMExports();
  t.after(stop);
  const { rq } = connect(t, url);
  assert.deepEqual([(await rq.resources.stats("r")).held, (await rq.resources.stats("r")).held], [1, 2]);
});

test("the global agent gets no request", async (t) => {
  const addRequest = t.mock.method(http.globalAgent as http.Agent & { addRequest(): void }, "addRequest");
  await warmedUp(t);
  assert.equal(addRequest.mock.callCount(), 0);
});
