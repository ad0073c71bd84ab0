// Describes a change by comparing a definition with the result of the server's dry run.

import type { Limit, Resource, ResourceStats } from "../api/types.ts";
import { entryText } from "./budgets.ts";
import { count, plural } from "./format.ts";
import { grantsOf } from "./grants.ts";
import { isOwn, templateAbove } from "./inherit.ts";
import { exactDuration } from "./input.ts";
import { laneWords } from "./lanes.ts";
import { costWords, limitWords } from "./limits.ts";
import { money, unitsOf } from "./money.ts";
import { textOf } from "./names.ts";

const NONE = "none";

export function isAdaptive(resource: Resource): boolean {
  return resource.feedback?.adaptive === true;
}

/** Returns the settings outside the limits by label. Those that are off or empty are omitted. */
function settingWords(definition: Resource): Map<string, string> {
  const { budgets = [], shadow_budgets = [], prices = {}, lanes = {}, queue, usage_days, plan } = definition;
  const settings: [string, string | false | undefined][] = [
    ["Plan", textOf(plan ?? "")],
    ...Object.entries(prices).map(([key, price]): [string, string] => [
      `Price per million ${key === "one" ? "requests" : key}`,
      money(price),
    ]),
    ["Budgets", budgets.map(entryText).join(", ")],
    ["Shadow budgets", shadow_budgets.map(entryText).join(", ")],
    ["Daily usage", usage_days ? plural(usage_days, "day") : ""],
    ["Maximum wait", !definition.uncapped_waits && exactDuration(queue.max_wait_ms)],
    ...Object.entries(lanes).map(([name, lane]): [string, string] => [
      `Lane ${textOf(name)}`,
      [`weight ${count(lane.weight)}`, laneWords(lane, definition.limits)].filter(Boolean).join("; "),
    ]),
  ];
  return new Map(settings.filter((setting): setting is [string, string] => Boolean(setting[1])));
}

/** Returns the settings that always have a value. Those without a field in the editor go by their paths. */
function switchWords(definition: Resource): Map<string, string> {
  const { max_wait_ms: _wait, ...queue } = definition.queue;
  const { adaptive, ...feedback } = definition.feedback ?? {};
  const others = Object.entries({ queue, lease: definition.lease, feedback }).flatMap(([group, fields]) =>
    Object.entries(fields).map(([key, value]) => [`${group}.${key}`, String(value)] as const),
  );
  return new Map([
    ["Adaptive", adaptive ? "on" : "off"],
    ["Grants", grantsOf(definition)],
    ["Regional copies", definition.regional_copies ? "on" : "off"],
    ...others,
  ]);
}

function changedLines(before: Map<string, string>, after: Map<string, string>, absent: string): string[] {
  return [...new Set([...before.keys(), ...after.keys()])]
    .filter((label) => before.get(label) !== after.get(label))
    .map((label) => `${label}: ${before.get(label) ?? absent} → ${after.get(label) ?? absent}.`);
}

/** Returns the clauses that describe a limit. The first has its quota. */
function clauses(definition: Resource, name: string): string[] {
  const limit = limitOf(definition, name);
  if (!limit) return [NONE];
  const words = [limitWords(name, limit, isAdaptive(definition)), costWords(name, limit)];
  if (limit.overdraft) words.push("with overdraft");
  if ((limit.true_up ?? "both") !== "both") words.push(`true-up ${limit.true_up}`);
  return words;
}

function limitOf({ limits }: Resource, name: string): Limit | undefined {
  return Object.hasOwn(limits, name) ? limits[name] : undefined;
}

function limitLine(name: string, before: Resource, after: Resource, stats: ResourceStats | null): string[] {
  const [old, next] = [clauses(before, name), clauses(after, name)];
  if (old.join() === next.join()) return [];
  const own = (words: string[], others: string[]) =>
    words.filter((clause, index) => index === 0 || !others.includes(clause)).join(", ");
  const used = stats?.limits[name]?.used ?? 0;
  const excess = used > (limitOf(after, name)?.quota ?? used) ? ", more than the new quota" : "";
  const now = used ? ` Used now: ${unitsOf(name, limitOf(before, name))(used)}${excess}.` : "";
  return [`${name}: ${own(old, next)} → ${own(next, old)}.${now}`];
}

/** Returns one line for each difference between two definitions. */
export function changeLines(before: Resource, after: Resource, stats: ResourceStats | null): string[] {
  const names = Object.keys({ ...before.limits, ...after.limits });
  const inherited = (before.own ?? []).filter((path) => !isOwn(after.own ?? [], path));
  const hasParent = Boolean(templateAbove(after) ?? after.plan);
  return [
    ...names.flatMap((name) => limitLine(name, before, after, stats)),
    ...changedLines(settingWords(before), settingWords(after), NONE),
    ...changedLines(switchWords(before), switchWords(after), "default"),
    ...(hasParent && inherited.length > 0 ? [`No longer set here: ${inherited.join(", ")}.`] : []),
  ];
}

/** Returns one line for each limit and each notable setting of a new definition. */
export function definitionLines(definition: Resource): string[] {
  const above = templateAbove(definition);
  const switches = [...switchWords(definition)].filter(([, value]) => value === "on" || value === "fast");
  return [
    ...Object.keys(definition.limits).map((name) => `${name}: ${clauses(definition, name).join(", ")}.`),
    ...[...settingWords(definition), ...switches].map(([label, value]) => `${label}: ${value}.`),
    ...(above ? [`It overrides the template ${textOf(above)}.`] : []),
  ];
}
