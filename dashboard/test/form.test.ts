import { expect, test } from "vitest";
import type { Limit, Resource, ResourceStats } from "../src/api/types.ts";
import { changeLines } from "../src/words/change.ts";
import { isChanged, NO_EDITS, readForm, type Settings, withLimit } from "../src/words/form.ts";
import { inheritancePatch, isOwn, withInherited } from "../src/words/inherit.ts";
import { OPEN_QUOTA } from "../src/words/presets.ts";
import { CAP, SLOTS } from "../src/words/shapes.ts";
import { errorsOf, patchOf, typed } from "./edit.ts";

function bucket(quota: number): Limit {
  return { kind: "rate", algorithm: "token_bucket", quota, burst: quota, window_ms: 60_000 };
}

const RPD: Limit = {
  kind: "rate",
  algorithm: "fixed_window",
  quota: 9,
  period: "week",
  time_zone: "Asia/Tokyo",
};
const MODEL: Resource = {
  name: "openai",
  placement: "eu",
  limits: { tpm: { ...bucket(90_000), burst: null, overdraft: true }, rpd: RPD, slots: SLOTS },
  queue: { max_waiting: 10, max_wait_ms: 1000, claim_ms: 5000 },
  lease: { default_ttl_ms: 1, max_ttl_ms: 1 },
  prices: { input: 2_500_000, output: 10_000_000, cache_read: 1_250_000 },
  budgets: ["m%C3%BC:{lane}", "a%2Cb"],
  usage_days: 35,
  version: 3,
  effective_index: 7,
};
const BUDGET: Settings = { limits: { spend_per_month: { ...CAP, quota: 1_500_000_001 } } };

test("a patch has only the fields whose values change", () => {
  expect(patchOf(MODEL, {})).toEqual({});
  const same = {
    "limits.tpm.window_ms": "60 s",
    "prices.input": "2.5",
    budgets: "mü:{lane},a%2Cb",
    grants: "committed",
  };
  expect(patchOf(MODEL, same)).toEqual({});
  expect(
    patchOf(MODEL, { "limits.tpm.quota": "120,000", grants: "fast", usage_days: "0", regional_copies: "on" }),
  ).toEqual({
    limits: { tpm: { quota: 120_000 } },
    grants: "fast",
    usage_days: 0,
    regional_copies: true,
  });
});

test("a new algorithm clears the fields of the old one", () => {
  expect(patchOf(MODEL, { "limits.rpd.algorithm": "sliding_window", "limits.rpd.window_ms": "7d" })).toEqual({
    limits: { rpd: { algorithm: "sliding_window", window_ms: 604_800_000, period: null, time_zone: null } },
  });
  expect(patchOf(MODEL, { "limits.tpm.algorithm": "fixed_window" })).toEqual({
    limits: { tpm: { algorithm: "fixed_window", window_ms: null, period: "day", overdraft: null } },
  });
});

test("an invalid field has an error, and the form has no patch", () => {
  for (const quota of ["", "0", "-1", "1.5", "1,5", "1 5", "9007199254740993", "many"])
    expect(errorsOf(MODEL, { "limits.slots.quota": quota })["limits.slots.quota"]).toMatch(
      /whole number|maximum/,
    );
  const wrong = {
    budgets: "tenant:*",
    usage_days: "a year",
    "prices.input": "2,50",
    "limits.rpd.name": "tpm",
  };
  expect(Object.keys(errorsOf(MODEL, wrong))).toEqual(Object.keys(wrong));
  expect(errorsOf(MODEL, wrong).budgets).toContain("tenant:{lane}");
  expect(patchOf(MODEL, wrong)).toBeNull();
  expect(patchOf(BUDGET, {}, { removed: ["spend_per_month"] })).toBeNull();
});

test("limits are added, removed and renamed", () => {
  const edits = withLimit(
    MODEL,
    typed({ "limits.rpd.name": "weekly" }, { removed: ["tpm"] }),
    "slots",
    SLOTS,
  );
  expect(readForm(MODEL, edits).patch).toEqual({
    limits: { tpm: null, rpd: null, weekly: RPD, slots_2: SLOTS },
  });
});

test("a cap's name follows its period, unless the user has typed one", () => {
  const daily = { ...BUDGET.limits.spend_per_month, period: "day" };
  const texts = { "limits.spend_per_month.period": "day" };
  expect(patchOf(BUDGET, texts)).toEqual({ limits: { spend_per_month: null, spend_per_day: daily } });
  expect(patchOf(BUDGET, { ...texts, "limits.spend_per_month.name": "spend_per_month" })).toEqual({
    limits: { spend_per_month: { period: "day" } },
  });
});

test("a cap is edited in currency, and a new name does not change its amount", () => {
  expect(patchOf(BUDGET, { "limits.spend_per_month.quota": "200" })).toHaveProperty(
    "limits.spend_per_month.quota",
    200_000_000,
  );
  expect(patchOf(BUDGET, { "limits.spend_per_month.name": "ads" })).toHaveProperty(
    "limits.ads.quota",
    1_500_000_001,
  );
  const ads = { limits: { ads: CAP } };
  expect(patchOf(ads, { "limits.ads.quota": "200" })).toHaveProperty("limits.ads.quota", 200);
  expect(patchOf(ads, { "limits.ads.name": "spend_per_month" })).toHaveProperty(
    "limits.spend_per_month",
    CAP,
  );
});

test("an open quota is an empty field, and its burst follows a new quota", () => {
  const adaptive = (quota: number) => ({ limits: { tpm: bucket(quota) }, feedback: { adaptive: true } });
  const open = adaptive(OPEN_QUOTA);
  expect(readForm(open, NO_EDITS).limits.get("tpm")?.texts).toMatchObject({ quota: "", burst: "" });
  expect(patchOf(open, {})).toEqual({});
  expect(patchOf(open, { "limits.tpm.quota": "500" })).toEqual({
    limits: { tpm: { quota: 500, burst: 500 } },
  });
  expect(patchOf(adaptive(500), { "limits.tpm.quota": "" })).toHaveProperty("limits.tpm.quota", OPEN_QUOTA);
  expect(errorsOf(open, { "feedback.adaptive": "off" })).toHaveProperty(["limits.tpm.quota"]);
});

test("an unset maximum wait is empty, and only an edit sets or removes it", () => {
  const uncapped = { ...MODEL, queue: { max_wait_ms: 600_000 }, uncapped_waits: true };
  expect(patchOf(uncapped, {})).toEqual({});
  expect(patchOf(uncapped, { "queue.max_wait_ms": "10 min" })).toEqual({ queue: { max_wait_ms: 600_000 } });
  expect(patchOf(MODEL, { "queue.max_wait_ms": "" })).toEqual({ queue: { max_wait_ms: null } });
});

test("prices are set, confirmed and removed", () => {
  const texts = {
    "prices.input": "3",
    "prices.output": "",
    "prices.cache_read": "1.25",
    "prices.seconds": "0",
  };
  expect(patchOf(MODEL, texts)).toEqual({
    prices: { input: 3_000_000, output: null, cache_read: 1_250_000, seconds: 0 },
  });
  expect(patchOf(BUDGET, { "prices.one": "5" })).toEqual({ prices: { one: 5_000_000, load: 0 } });
});

test("a budget is added to the list, and any other change replaces the list", () => {
  expect(patchOf(MODEL, { budgets: "mü:{lane}, a%2Cb, team" })).toEqual({ add_budgets: ["team"] });
  expect(patchOf(MODEL, { budgets: "team" })).toEqual({ budgets: ["team"] });
  expect(patchOf(MODEL, { budgets: "" })).toEqual({ budgets: [] });
});

test("a listed path covers the fields under it, unless one of them is listed too", () => {
  const own = ["limits", "limits.rpm.quota", "queue", "budgets.team"];
  const paths = ["limits.rpm.quota", "limits.rpm.cost", "queue.max_wait_ms", "budgets", "prices.input"];
  expect(paths.map((path) => isOwn(own, path))).toEqual([true, false, true, true, false]);
});

test("inheriting drops the edits of a field, and a new plan replaces own limits", () => {
  const base = { ...MODEL, own: ["limits.tpm.quota"] };
  const edits = typed({ "limits.tpm.quota": "5", usage_days: "7" });
  const inherit = (path: string) => withInherited(edits, base.own, path);
  expect(inherit("limits.tpm.quota")).toEqual(typed({ usage_days: "7" }, { follow: ["limits.tpm.quota"] }));
  expect(inherit("usage_days")).toEqual(typed({ "limits.tpm.quota": "5" }));
  expect(inheritancePatch(base, typed({ plan: "pro" }))).toEqual({ plan: "pro", follow: ["limits"] });
  expect(inheritancePatch({ ...base, plan: "pro" }, typed({ plan: "" }))).toEqual({ plan: null });
});

test("a preview lists each difference, also in settings that have no field", () => {
  const { rpd: _rpd, ...kept } = MODEL.limits;
  const after = {
    ...MODEL,
    limits: { ...kept, slots: { ...SLOTS, quota: 15 } },
    budgets: [],
    lease: { ...MODEL.lease, max_ttl_ms: 9 },
  };
  const stats = { limits: { slots: { used: 20 } } } as unknown as ResourceStats;
  expect(changeLines(MODEL, MODEL, stats)).toEqual([]);
  expect(changeLines(MODEL, after, stats)).toEqual([
    "rpd: 9 a week, reset on Monday (Asia/Tokyo), counts the load → none.",
    "slots: 20 at once → 15 at once. Used now: 20, more than the new quota.",
    "Budgets: mü:{lane}, a,b → none.",
    "lease.max_ttl_ms: 1 → 9.",
  ]);
});

test.each([
  ["limits.slots.quota", "3", true],
  ["limits.slots.quota", "2", false],
  ["limits.slots.quota", "two", true],
  ["budgets", "team, org", true],
  ["budgets", "team ", false],
])("typing into %s the text %j sets the field: %s", (path, text, expected) => {
  const start: Settings = { limits: { slots: { ...SLOTS, quota: 2 } }, budgets: ["team"] };
  const edits = typed({ [path]: text });
  expect(isChanged(readForm(start, edits), edits, path)).toBe(expected);
});
