/** Compiles and runs the examples of the manual, with the real SDKs, a real node and the mock provider. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { pathToFileURL } from "node:url";
import { promisify } from "node:util";
import { BINARY, PACKAGE, startNode } from "./harness.js";

// The compiler is a static binary. The simulator can wait for it, but not for a launcher that turns into it.
const TSC: string = (
  await import(pathToFileURL(join(PACKAGE, "node_modules/typescript/lib/getExePath.js")).href)
).default();

async function run(command: string, args: string[], env = process.env): Promise<string> {
  const result = promisify(execFile)(command, args, { cwd: PACKAGE, env, timeout: 100_000 });
  return (await result.catch((error) => assert.fail(`${error.message}${error.stdout}`))).stdout;
}

/** Returns the programs and `ratequeue` commands of a page. A text block after a program is its output. */
function examplesOf(page: string, providerUrl: string) {
  const text = readFileSync(join(PACKAGE, "../..", page), "utf8").replaceAll(
    "https://api.openai.com",
    providerUrl,
  );
  return [...text.matchAll(/^```(ts|sh)\n(.*?)^```\n(?:```text\n(.*?)^```)?/gms)]
    .map(([, kind, source = "", output = ""]) => ({ isProgram: kind === "ts", source, output }))
    .filter(({ isProgram, source }) => isProgram || source.startsWith("ratequeue "));
}

/** Compiles a page's programs under `--strict`, and starts an empty node for its examples. */
export async function preparePage(page: string, providerUrl: string, ...tscFlags: string[]) {
  const examples = examplesOf(page, providerUrl);
  const directory = mkdtempSync(join(PACKAGE, "build/manual-"));
  process.on("exit", () => rmSync(directory, { recursive: true, force: true }));
  for (const [n, { isProgram, source }] of examples.entries()) {
    assert.doesNotMatch(source, /https?:\/\/(?!127\.0\.0\.1:)/, `${page} names a remote host`);
    if (isProgram)
      writeFileSync(join(directory, `${n}.ts`), source.replace('"ratequeue"', '"../../src/index.js"'));
  }
  const config = { extends: "../../tsconfig.json", compilerOptions: { outDir: "out" }, include: ["*.ts"] };
  writeFileSync(join(directory, "tsconfig.json"), JSON.stringify(config));
  await run(TSC, ["--project", directory, ...tscFlags]);

  const node = await startNode();
  const env = {
    RATEQUEUE_URL: node.url,
    OPENAI_BASE_URL: `${providerUrl}/v1`,
    OPENAI_API_KEY: "test",
    ANTHROPIC_BASE_URL: providerUrl,
    ANTHROPIC_API_KEY: "test",
    AZURE_OPENAI_ENDPOINT: providerUrl,
    AZURE_OPENAI_API_KEY: "test",
  };
  const runnable = examples.map((example, n) => ({
    ...example,
    run: () =>
      example.isProgram
        ? run(process.execPath, [join(directory, `out/build/${basename(directory)}/${n}.js`)], env)
        : run("/bin/sh", ["-ec", `ratequeue() { "$0" "$@"; }\n${example.source}`, BINARY], env),
  }));
  return { node, examples: runnable };
}
