/** The life of the connections to a node. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { copyFileSync } from "node:fs";
import type { ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { promisify } from "node:util";
import { Settings } from "../src/settings.js";
import { Cancellation } from "../src/time.js";
import { Transport } from "../src/transport.js";
import { cli, connect, ONE_SLOT, scratch, serve, startNode, until } from "./harness.js";

const [certs, otherCerts] = [join(scratch, "certs"), join(scratch, "other")];
for (const dir of [certs, otherCerts]) cli("cert", "ca", "--name", "dev", "--dir", dir);
cli("cert", "node", "--id", "1", "--dir", certs);
const ca = join(certs, "ca.crt");
const secure = await startNode("--certs", certs, "--auth=on");
const apiKey = await until(() => /rq_\w+_[\w-]+(?=\s)/.exec(secure.output())?.[0]);

function transportTo(t: TestContext, settings: Settings) {
  const [url = ""] = settings.urls;
  const transport = new Transport(settings);
  t.after(() => transport.close());
  const send = async (path: string, timeoutMs = 20_000, signal = new Cancellation()) => {
    const reply = await transport.send(url, { method: "GET", path, subject: "" }, timeoutMs, signal);
    return "failure" in reply ? reply.failure : reply.body;
  };
  return { transport, send };
}

/** Returns a transport with one idle connection, to a server that echoes each path but holds `/held`. */
async function warmedUp(t: TestContext) {
  const sockets: Socket[] = [];
  const held: ServerResponse[] = [];
  const url = await serve(t, ({ socket, url: path }, response) => {
    if (!sockets.includes(socket)) sockets.push(socket);
    if (path === "/held") held.push(response);
    else response.end(JSON.stringify(path));
  });
  const { transport, send } = transportTo(t, new Settings({ url }));
  await send("/first");
  return { transport, send, sockets, held, first: sockets[0] as Socket };
}

test("a process waits for its requests, but not for its idle connections", async (t) => {
  await connect(t, secure.url, { ca, apiKey }).rq.resources.put("exit", ONE_SLOT);
  const script = `
    import { RateQueue } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
    const rq = new RateQueue({ url: "${secure.url}", apiKey: "${apiKey}" });
    for (let n = 0; n < 3; n++) await rq.acquire("exit", () => console.log(n));`;
  // The limit is below the idle time of a connection.
  const options = { timeout: 20_000, env: { ...process.env, NODE_EXTRA_CA_CERTS: ca } };
  const { stdout } = await promisify(execFile)(
    process.execPath,
    ["--input-type=module", "-e", script],
    options,
  );
  assert.equal(stdout, "0\n1\n2\n");
});

test("a connection is not reused after its CA was replaced", async (t) => {
  const file = join(scratch, "rotated.crt");
  copyFileSync(ca, file);
  const settings = new Settings({ url: secure.url, ca: file });
  const { send } = transportTo(t, settings);
  assert.notEqual(await send("/healthz"), "tls");
  copyFileSync(join(otherCerts, "ca.crt"), file);
  settings.ca.reload();
  assert.equal(await send("/healthz"), "tls");
});

test("a reset during a request is a failure that may have taken effect", async (t) => {
  const { send, held, first } = await warmedUp(t);
  const result = send("/held");
  await until(() => held.length);
  first.resetAndDestroy();
  assert.equal(await result, "broken");
});

for (const ending of ["timeout", "abort", "close"]) {
  test(`after a request's ${ending}, its late response reaches no other request`, async (t) => {
    const { transport, send, sockets, held, first } = await warmedUp(t);
    const closed = once(first, "close");
    const signal = new Cancellation();
    const result = send("/held", ending === "timeout" ? 100 : 20_000, signal).catch((reason) => reason);
    await until(() => held.length);
    if (ending === "abort") signal.abort("aborted");
    if (ending === "close") transport.close();
    assert.equal(await result, { timeout: "timeout", abort: "aborted", close: "broken" }[ending]);
    await closed;
    held[0]?.end('"late"');
    assert.deepEqual([await send("/next"), sockets.length], ["/next", 2]);
  });
}

test("concurrent requests get their own responses, on at most 32 connections", async (t) => {
  const { send, sockets } = await warmedUp(t);
  const paths = Array.from({ length: 300 }, (_, n) => `/${n}`);
  assert.deepEqual(await Promise.all(paths.map((path) => send(path))), paths);
  assert.equal(sockets.length, 32);
});

test("a response above 64 MiB fails", async (t) => {
  const url = await serve(t, (_, response) => response.end(" ".repeat((64 << 20) + 1)));
  assert.equal(await transportTo(t, new Settings({ url })).send("/"), "broken");
});
