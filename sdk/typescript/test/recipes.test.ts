/** Compiles the examples of `docs/recipes-typescript.md`, and runs them in order with the real SDKs. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { PACKAGE, startNode, startProvider } from "./harness.js";

const page = readFileSync(join(PACKAGE, "../../docs/recipes-typescript.md"), "utf8");
// A text block after an example is its output.
const examples = [...page.matchAll(/^```ts\n(.*?)^```\n(?:```text\n(.*?)^```)?/gms)].map(
  ([, source = "", output = ""], n) => ({ source, output, path: `build/recipes/${n}` }),
);

async function run(command: string, args: string[], env = process.env): Promise<string> {
  const result = promisify(execFile)(command, args, { cwd: PACKAGE, env, timeout: 100_000 });
  return (await result.catch((error) => assert.fail(`${error.message}${error.stdout}`))).stdout;
}

test("the recipes compile under --strict and print what the page shows", async () => {
  mkdirSync(join(PACKAGE, "build/recipes"), { recursive: true });
  for (const { source, path } of examples) {
    writeFileSync(join(PACKAGE, `${path}.ts`), source.replace('"ratequeue"', '"../../src/index.js"'));
  }
  const config = {
    extends: "../../tsconfig.json",
    compilerOptions: { outDir: "out" },
    include: ["*.ts"],
  };
  writeFileSync(join(PACKAGE, "build/recipes/tsconfig.json"), JSON.stringify(config));
  await run(join(PACKAGE, "node_modules/.bin/tsc"), ["--project", "build/recipes"]);

  const [node, provider] = await Promise.all([startNode(), startProvider()]);
  const account = await provider("recipes");
  const env = {
    RATEQUEUE_URL: node.url,
    OPENAI_BASE_URL: `${account.url}/v1`,
    OPENAI_API_KEY: "test",
    ANTHROPIC_BASE_URL: account.url,
    ANTHROPIC_API_KEY: "test",
  };
  for (const { output, path } of examples) {
    assert.equal(await run(process.execPath, [`build/recipes/out/${path}.js`], env), output);
  }
  assert.equal((await account.counts()).requests, 3);
});
