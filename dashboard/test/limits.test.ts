import { expect, test } from "vitest";
import type { Resource } from "../src/api/types.ts";
import { queueWords } from "../src/words/limits.ts";
import { curlPut, exampleTenant, python, shellWord } from "../src/words/snippets.ts";

const RESOURCE: Resource = {
  name: "openai",
  placement: "eu",
  limits: {
    tpm: { kind: "rate", algorithm: "token_bucket", quota: 90_000, window_ms: 60_000, burst: null },
    slots: { kind: "concurrency", quota: 20 },
  },
  queue: { max_waiting: 10, max_wait_ms: 1000, claim_ms: 5000 },
  lease: { default_ttl_ms: 1, max_ttl_ms: 1 },
  version: 3,
  effective_index: 7,
};

test("lines to copy are safe to paste", () => {
  expect(shellWord("it's")).toBe("'it'\\''s'");
  expect(curlPut({ origin: "http://n:1", view: null }, "a/b", { limits: {} })).toContain(
    "http://n:1/v1/resources/a%2Fb",
  );
  expect(python('a"b', { input: 1 })).toContain('"a\\"b", load={"input": 1})');
});

test("a snippet names what the budgets need, unless a fallback does", () => {
  const tenant = exampleTenant(["m:{lane}:{metadata.user}:{metadata.team=none}"]);
  expect(python("llm", 1, tenant)).toContain('load=1, lane="example", metadata={"user":"example"})');
  expect(exampleTenant(["team", "t:{lane=default}"])).toEqual({});
});

test("an unset maximum wait is not shown as a cap", () => {
  const uncapped = { ...RESOURCE, queue: { ...RESOURCE.queue, max_wait_ms: 600_000 }, uncapped_waits: true };
  expect(queueWords(uncapped)).toContain("each until its own timeout");
  expect(queueWords(RESOURCE)).toContain("each for at most 1 s");
});
