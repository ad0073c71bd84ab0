// The common shapes of a resource, and pure functions that turn a form into a definition.

import type { Feedback, Grants, Limit, Period } from "../api/types.ts";
import { canHaveCopies } from "./copies.ts";
import { parseAmount, parseDuration, parseMoney, parsePrice } from "./input.ts";
import { PERIODS } from "./limits.ts";
import { isEncoded, nameOf } from "./names.ts";
import { PRESETS, type Preset, plainForm, presetLimits } from "./presets.ts";

export interface ShapeField {
  key: string;
  label: string;
  value: string;
  hint: string;
  optional?: boolean;
  isDuration?: boolean;
  isMoney?: boolean;
}

export interface Shape {
  id: string;
  title: string;
  text: string;
  name: string;
  fields: ShapeField[];
  settings?: Preset["settings"];
  /** A budget has a period, and no queue, prices or budget of its own. */
  isBudget?: boolean;
  limits: (values: Record<string, number>, period?: Period) => Record<string, Limit>;
}

const QUOTAS: Record<string, { label: string; value: string }> = {
  rpm: { label: "Requests per minute", value: "500" },
  tpm: { label: "Tokens per minute", value: "90000" },
  itpm: { label: "Input tokens per minute", value: "60000" },
  otpm: { label: "Output tokens per minute", value: "30000" },
  rpd: { label: "Requests per day", value: "" },
  tpd: { label: "Tokens per day", value: "" },
};

const PROVIDERS = Object.entries(PRESETS).map(
  ([id, preset]): Shape => ({
    id,
    title: preset.description,
    text: `Preset ${id}`,
    name: `${id}/model`,
    fields: Object.entries(preset.limits).map(([key, { period, time_zone }]) => ({
      key,
      ...(QUOTAS[key] ?? { label: key, value: "" }),
      hint: `${period ? `Resets ${PERIODS[period]} (${time_zone ?? "UTC"}). ` : ""}Empty: no limit.`,
      optional: true,
    })),
    settings: preset.settings,
    limits: (values) => presetLimits(preset, values),
  }),
);

export const BUDGET_SHAPE: Shape = {
  id: "budget",
  title: "Budget",
  text: "A cap on spend, such as 100 a month",
  name: "tenant:*",
  isBudget: true,
  fields: [
    { key: "cap", label: "Cap", value: "100", hint: "In currency, such as 100 or 2.50.", isMoney: true },
  ],
  limits: (values, period = "month") => ({
    [`spend_per_${period}`]: { kind: "rate", quota: values.cap ?? 1, period, cost: "spend" },
  }),
};

export const SHAPES: readonly Shape[] = [
  ...PROVIDERS,
  {
    id: "rate",
    title: "Rate",
    text: "Such as 20 a minute",
    name: "geocoding",
    fields: [
      { key: "quota", label: "Requests", value: "20", hint: "The maximum in any window." },
      {
        key: "window",
        label: "Window",
        value: "1 min",
        hint: "Such as 1 s, 1 min or 24 h.",
        isDuration: true,
      },
    ],
    limits: (values) => ({
      rate: { kind: "rate", quota: values.quota ?? 1, window_ms: values.window ?? 60_000, cost: "one" },
    }),
  },
  {
    id: "concurrent",
    title: "Concurrency",
    text: "A fixed number of slots",
    name: "pdf-render",
    fields: [
      {
        key: "slots",
        label: "Slots",
        value: "20",
        hint: "A slot is free again when its holder releases.",
      },
    ],
    limits: (values) => ({ slots: { kind: "concurrency", quota: values.slots ?? 1 } }),
  },
  {
    id: "burst",
    title: "Burst API",
    text: "A steady rate, with bursts",
    name: "stripe",
    fields: [
      { key: "rps", label: "Requests per second", value: "25", hint: "The refill rate." },
      { key: "burst", label: "Burst", value: "100", hint: "The size of the bucket." },
    ],
    limits: (values) => ({
      rps: {
        kind: "rate",
        algorithm: "token_bucket",
        quota: values.rps ?? 1,
        window_ms: 1_000,
        burst: values.burst ?? 1,
        cost: "one",
      },
    }),
  },
  BUDGET_SHAPE,
];

export const FIRST_SHAPE = SHAPES[0] as Shape;

export function nameError(name: string): string {
  if (name === "") return "Enter a name.";
  if (name.length > 256) return "A name has at most 256 characters when percent-encoded.";
  if (name === "." || name === "..") return "This name is not valid in a URL.";
  return isEncoded(name) ? "" : "Percent-encode the whole name if it has %, *, or outer or invisible spaces.";
}

/** Returns the pattern of a template if the text ends with `*`, and otherwise the name of a resource. */
export function patternOf(text: string): string {
  return text.endsWith("*") ? `${nameOf(text.slice(0, -1))}*` : nameOf(text);
}

function patternError(pattern: string): string {
  const prefix = pattern.replace(/\*$/, "");
  if (prefix.includes("*")) return "A template's pattern has one *, at its end. In a name, write * as %2A.";
  return pattern === "*" ? "" : nameError(prefix);
}

/** Returns the prices that a shape offers, with their labels. */
export function priceFields(shape: Shape): [key: string, label: string][] {
  if (shape.isBudget) return [];
  if (!shape.settings) return [["one", "Price per million requests"]];
  return [
    ["input", "Input price"],
    ["output", "Output price"],
    ["cache_read", "Cached input price"],
  ];
}

export interface Draft {
  /** A name, or the pattern of a template. */
  name: string;
  /** The name of the template. Defaults to the pattern's prefix. */
  template?: string;
  period?: Period;
  prices?: Record<string, string>;
  budget?: string;
  placement: string;
  values: Record<string, string>;
  maxWait: string;
  grants?: Grants;
  /** Defaults to on for a preset, and otherwise to off. */
  adaptive?: boolean | undefined;
  copies?: boolean;
}

export const EMPTY_DRAFT: Draft = {
  name: "",
  placement: "",
  values: {},
  maxWait: "",
};

export interface Made {
  /** The name of the resource or the template. */
  name: string;
  body: {
    match?: string;
    placement?: string;
    grants?: Grants;
    limits: Record<string, Limit>;
    queue?: { max_wait_ms: number };
    feedback?: Feedback;
    usage_days?: number;
    regional_copies?: boolean;
    prices?: Record<string, number>;
    budgets?: string[];
  };
  errors: Record<string, string>;
}

/** Returns null if the shape has no rate limit, and so nothing to adapt. */
export function adaptiveOf(shape: Shape, draft: Draft): boolean | null {
  if (shape.isBudget || !Object.values(shape.limits({})).some((limit) => limit.kind === "rate")) return null;
  return draft.adaptive ?? shape.settings !== undefined;
}

/** Returns the prices and the budget of a form, and adds their errors to `errors`. */
function accountingOf(shape: Shape, draft: Draft, errors: Made["errors"]): Partial<Made["body"]> {
  const fields = priceFields(shape).map(([key]) => [key, draft.prices?.[key]?.trim() ?? ""] as const);
  const prices: Record<string, number> = {};
  const isPriced = fields.some(([, text]) => text);
  // A load with an unpriced dimension is rejected. Providers cache input without being asked.
  for (const [key, text] of isPriced ? fields : []) {
    const price = parsePrice(text);
    if (price.error === undefined) prices[key] = price.value;
    else errors[`price.${key}`] = price.error;
  }
  // A request has a load of 1 by default, which needs a price too.
  if ("one" in prices) prices.load = 0;

  const budget = draft.budget?.trim() ?? "";
  if (budget.endsWith("*"))
    errors.budget = `To charge each lane's own budget, enter ${budget.slice(0, -1)}{lane}.`;
  const entry = budget.replace(/^[^{]*/, nameOf);
  return { ...(isPriced && { prices }), ...(budget && { budgets: [entry] }) };
}

/** Returns the request that a form describes, and the errors by field. */
export function make(shape: Shape, draft: Draft): Made {
  const errors: Record<string, string> = {};
  const pattern = patternOf(draft.name);
  const isTemplate = pattern.endsWith("*");
  const name = isTemplate
    ? nameOf(draft.template ?? "") || pattern.replace(/[:/._-]*\*$/, "") || "all"
    : pattern;
  if (patternError(pattern)) errors.name = patternError(pattern);
  else if (nameError(name)) errors.template = nameError(name);

  const values: Record<string, number> = {};
  for (const field of shape.fields) {
    const text = draft.values[field.key] ?? field.value;
    if (field.optional && text.trim() === "") continue;
    const amount = (field.isDuration ? parseDuration : field.isMoney ? parseMoney : parseAmount)(text);
    if (amount.error !== undefined) errors[field.key] = amount.error;
    else if (amount.value === 0) errors[field.key] = "The minimum is 1 ms.";
    else values[field.key] = amount.value;
  }

  let body: Made["body"] = {
    ...(isTemplate && { match: pattern }),
    limits: shape.limits(values, draft.period),
    ...shape.settings,
  };
  if (adaptiveOf(shape, draft)) {
    body.feedback = { ...body.feedback, adaptive: true };
  } else {
    // The bursts of a preset are safe only under a pace. Its daily usage is kept.
    const plain = plainForm(body);
    if (plain === "needs_pace") errors[shape.fields[0]?.key ?? ""] ??= "Set at least one quota.";
    else body = { ...body, ...plain };
  }
  if (draft.placement) body.placement = draft.placement;
  if (!shape.isBudget) {
    body = { ...body, ...accountingOf(shape, draft, errors) };
    if (draft.grants === "fast") body.grants = draft.grants;
    if (draft.maxWait.trim()) {
      const wait = parseDuration(draft.maxWait);
      if (wait.error !== undefined) errors.maxWait = wait.error;
      else body.queue = { max_wait_ms: wait.value };
    }
  }
  // An omitted value would follow a template, so the user's "off" is sent too.
  const copies = draft.copies ?? (shape.isBudget || undefined);
  if (copies !== undefined && canHaveCopies(body)) body.regional_copies = copies;
  return { name, body, errors };
}
