// The starting points of a new definition, and of a new limit.

import type { Limit } from "../api/types.ts";
import type { Settings } from "./form.ts";
import { PRESETS, presetLimits } from "./presets.ts";

export interface Shape {
  id: string;
  title: string;
  text: string;
  /** An example of a name, and of a template's pattern. */
  name: string;
  pattern: string;
  start: Settings;
  /** The provider's other limits, which the editor offers to add. */
  more?: Record<string, Limit>;
  isBudget?: boolean;
}

export const RATE: Limit = { kind: "rate", quota: 20, window_ms: 60_000, cost: "one" };
export const SLOTS: Limit = { kind: "concurrency", quota: 20 };
export const CAP: Limit = { kind: "rate", quota: 100_000_000, period: "month", cost: "spend" };

const FIRST_QUOTAS = { rpm: 500, tpm: 90_000, itpm: 60_000, otpm: 30_000 };
const MORE_QUOTAS = { rpd: 10_000, tpd: 2_000_000 };

const PROVIDERS = Object.entries(PRESETS).map(
  ([id, preset]): Shape => ({
    id,
    title: preset.description,
    text: `Preset ${id}`,
    name: `${id}/model`,
    pattern: `${id}/*`,
    start: { limits: presetLimits(preset, FIRST_QUOTAS), ...preset.settings },
    more: presetLimits(preset, MORE_QUOTAS),
  }),
);

export const BUDGET_SHAPE: Shape = {
  id: "budget",
  title: "Budget",
  text: "A cap on spend, such as 100 a month",
  name: "team",
  pattern: "tenant:*",
  start: { limits: { spend_per_month: CAP } },
  isBudget: true,
};

export const SHAPES: readonly Shape[] = [
  ...PROVIDERS,
  {
    id: "rate",
    title: "Rate",
    text: "Such as 20 a minute",
    name: "geocoding",
    pattern: "user:*",
    start: { limits: { rate: RATE } },
  },
  {
    id: "concurrent",
    title: "Concurrency",
    text: "A fixed number of slots",
    name: "pdf-render",
    pattern: "host:*",
    start: { limits: { slots: SLOTS } },
  },
  {
    id: "burst",
    title: "Burst API",
    text: "A steady rate, with bursts",
    name: "stripe",
    pattern: "account:*",
    start: {
      limits: { rps: { ...RATE, algorithm: "token_bucket", quota: 25, window_ms: 1_000, burst: 100 } },
    },
  },
  BUDGET_SHAPE,
];

export const FIRST_SHAPE = SHAPES[0] as Shape;
