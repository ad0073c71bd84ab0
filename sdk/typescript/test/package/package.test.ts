/** The packed tarball, installed in an empty directory, on Node.js, Deno and Bun. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { cli, PACKAGE, scratch, startNode, startProvider, until } from "../harness.js";

const project = join(scratch, "project");
const certs = join(scratch, "certs");
mkdirSync(project);
cli("cert", "ca", "--name", "dev", "--dir", certs);
cli("cert", "node", "--id", "1", "--dir", certs);
const [plain, secure, account] = await Promise.all([
  startNode(),
  startNode("--certs", certs, "--auth=on"),
  startProvider(),
]);

async function run(command: string, args: string[], extra: object = {}, cwd = project): Promise<string> {
  const env = { ...process.env, NO_COLOR: "1", DENO_NO_UPDATE_CHECK: "1", DO_NOT_TRACK: "1", ...extra };
  const result = promisify(execFile)(command, args, { cwd, env, timeout: 120_000 });
  return (await result.catch((error) => assert.fail(`${error.message}${error.stdout}`))).stdout;
}

await run("npm", ["pack", "--pack-destination", scratch], {}, PACKAGE);
const { version } = JSON.parse(readFileSync(join(PACKAGE, "package.json"), "utf8"));
writeFileSync(join(project, "package.json"), '{ "private": true, "type": "module" }');
await run("npm", ["install", "--offline", "--no-audit", join(scratch, `ratequeue-${version}.tgz`)]);
const tsc = (...files: string[]) =>
  run(join(PACKAGE, "node_modules/.bin/tsc"), [
    "--strict",
    "--target",
    "es2022",
    "--module",
    "nodenext",
    ...files,
  ]);

test("the README's first example compiles under --strict and runs", async () => {
  const example = /```ts\n(.*?)```/s.exec(readFileSync(join(PACKAGE, "README.md"), "utf8"))?.[1];
  writeFileSync(join(project, "example.ts"), example ?? "");
  await tsc("example.ts");
  cli("resource", "create", "partner", "--rate", "5/1s", "--url", plain.url);
  assert.match(await run("node", ["example.js"], { RATEQUEUE_URL: plain.url }), /^0 1 4 .* 81$/m);
});

test("CommonJS has types and runs", async () => {
  const source = `import { NotFound, RateQueue } from "ratequeue";
    new RateQueue().acquire("missing").catch((error) => console.log(error instanceof NotFound));`;
  writeFileSync(join(project, "common.cts"), source);
  await tsc("common.cts");
  assert.equal(await run("node", ["common.cjs"], { RATEQUEUE_URL: plain.url }), "true\n");
});

const runtimes = join(PACKAGE, "test/runtimes");
const COMMANDS = {
  node: ["node"],
  deno: [join(runtimes, "node_modules/.bin/deno"), "run", "--allow-net", "--allow-env", "--allow-read"],
  bun: [join(runtimes, "node_modules/.bin/bun"), "run"],
};
copyFileSync(join(runtimes, "smoke.mjs"), join(project, "smoke.mjs"));
for (const [name, [command = "", ...args]] of Object.entries(COMMANDS)) {
  test(`${name}: TLS, failover, queueing, heartbeats, aborts and streams`, async () => {
    const env = {
      RATEQUEUE_URL: `https://127.0.0.1:1,${secure.url}`,
      RATEQUEUE_CA: join(certs, "ca.crt"),
      RATEQUEUE_API_KEY: await until(() => /rq_\w+_[\w-]+(?=\s)/.exec(secure.output())?.[0]),
    };
    assert.equal(await run(command, [...args, "smoke.mjs", name, (await account(name)).url], env), "ok\n");
  });
}
