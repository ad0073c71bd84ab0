import { expect, test } from "vitest";
import { cases } from "../../sdk/conformance/preset_cases.json";
import type { Resource, ResourceStats } from "../src/api/types.ts";
import { type Edits, type LimitDraft, preview } from "../src/words/change.ts";
import { queueWords } from "../src/words/limits.ts";
import { EMPTY_DRAFT, make, nameError, SHAPES } from "../src/words/shapes.ts";
import { curlPut, exampleTenant, python, shellWord } from "../src/words/snippets.ts";
import { limitStats, NO_THROUGHPUT } from "./stats.ts";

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

const STATS: ResourceStats = {
  queue_depth: 1,
  queue_load: 2000,
  oldest_wait_ms: 1,
  held: 20,
  limits: { tpm: limitStats(90_000, 89_400), slots: limitStats(20, 20) },
  throughput: NO_THROUGHPUT,
  head: {
    id: "eu.1",
    load: 2000,
    priority: 5,
    waited_ms: 1,
    violated: ["tpm"],
    needs: { tpm: 2000, slots: 1 },
    fits_in_ms: 1,
    fits_at_release: false,
  },
};

function drafts(limits: Record<string, Partial<LimitDraft>>): Edits {
  return { limits: new Map(Object.entries(limits)) };
}

test("a preview says what would be free and whether the head would fit", () => {
  const change = preview(RESOURCE, drafts({ tpm: { quota: "120,000" } }), STATS);
  expect(change.patch).toEqual({ limits: { tpm: { quota: 120_000 } } });
  expect(change.lines[0]).toContain(
    "90,000 a minute, bursts of 90,000 → 120,000 a minute, bursts of 120,000",
  );
  expect(change.lines[0]).toContain(
    "89,400 are used, so 30,600 would be free; the first request needs 2,000 and would fit.",
  );
});

test("a preview warns of a limit below what is used", () => {
  const change = preview(RESOURCE, drafts({ slots: { quota: "15" } }), STATS);
  expect(change.lines[0]).toContain("20 are used: nothing is granted until 6 are released.");
});

test("nothing changed is no change, and nonsense is told", () => {
  expect(preview(RESOURCE, drafts({}), STATS).lines).toEqual([]);
  for (const quota of ["", "0", "-1", "1.5", "1,5", "0,5", "1 5", "9007199254740993", "many"]) {
    expect(preview(RESOURCE, drafts({ slots: { quota } }), STATS).errors.get("slots")?.quota).toMatch(
      /whole number from 1|maximum is 2\^53/,
    );
  }
});

test("a patch has only the edited fields, and clears those of the old algorithm", () => {
  const rpd = {
    kind: "rate",
    algorithm: "fixed_window",
    quota: 9,
    period: "week",
    time_zone: "Asia/Tokyo",
  } as const;
  const resource = { ...RESOURCE, limits: { ...RESOURCE.limits, rpd }, lanes: { web: { weight: 2 } } };
  const patchOf = (edits: Record<string, Partial<LimitDraft>>) =>
    preview(resource, drafts(edits), null).patch;

  expect(patchOf({ rpd: { quota: "10" }, tpm: { window: "60 s" } })).toEqual({
    limits: { rpd: { quota: 10 } },
  });
  expect(patchOf({ rpd: { algorithm: "sliding_window", window: "7d" } }).limits).toEqual({
    rpd: { algorithm: "sliding_window", window_ms: 604_800_000, period: null, time_zone: null },
  });
  expect(patchOf({ tpm: { algorithm: "fixed_window" } }).limits).toEqual({
    tpm: { algorithm: "fixed_window", window_ms: null, period: "day", time_zone: "UTC" },
  });
});

test("the form makes what the server takes", () => {
  const [llm] = SHAPES;
  if (!llm) throw new Error("no shape");
  const made = make(llm, { name: "a/b[c]", placement: "", values: { tpm: "1000" }, maxWait: "0" });
  expect(made.errors).toEqual({});
  expect(made.body.queue).toEqual({ max_wait_ms: 0 });
  expect(made.body.limits.tpm?.quota).toBe(1000);
  expect(
    make(llm, { name: "a b", placement: "", values: { rpm: "x" }, maxWait: "1 s" }).errors,
  ).toHaveProperty("rpm");
  expect(nameError("a b")).not.toBe("");
  expect(nameError("..")).not.toBe("");
});

test("the form's presets match the shared cases", () => {
  for (const { preset, quotas, resource } of cases.filter((each) => each.resource)) {
    const shape = SHAPES.find((each) => each.id === preset);
    if (!shape) throw new Error(`no preset ${preset}`);
    const given = quotas as unknown as Record<string, number>;
    const values = Object.fromEntries(shape.fields.map(({ key }) => [key, String(given[key] ?? "")]));
    expect(make(shape, { ...EMPTY_DRAFT, name: "a", values })).toEqual({
      name: "a",
      body: resource,
      errors: {},
    });
  }
});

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

test("an unset maximum wait is not shown as a cap, and only an edit sets or removes it", () => {
  const uncapped = { ...RESOURCE, queue: { ...RESOURCE.queue, max_wait_ms: 600_000 }, uncapped_waits: true };
  const patch = (resource: Resource, maxWait: string) =>
    preview(resource, { ...drafts({}), maxWait }, null).patch;
  expect(queueWords(uncapped)).toContain("each until its own timeout");
  expect(queueWords(RESOURCE)).toContain("each for at most 1 s");
  expect(preview(uncapped, drafts({}), null).patch).toEqual({});
  expect(patch(uncapped, "10 min")).toEqual({ queue: { max_wait_ms: 600_000 } });
  expect(patch(RESOURCE, "")).toEqual({ queue: { max_wait_ms: null } });
});
