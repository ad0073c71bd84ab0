// Works out from the other definitions whether a resource or a template is a budget.

import type { PrefixTemplate, Resource, Template } from "../api/types.ts";
import { budgetMatcher, budgetRanges, covers } from "./budgets.ts";
import { hasEntries } from "./format.ts";
import { isSpend } from "./money.ts";

export interface Role {
  isBudget: boolean;
  /** True if a regional resource may depend on this budget's regional copies. */
  needsCopies: boolean;
  /** The resources and templates that name this budget. */
  sources: Resource[];
}

export function hasPrefix(definition: Resource): definition is PrefixTemplate {
  return "match" in definition && typeof definition.match === "string";
}

export function isTemplate(definition: Resource): boolean {
  return "instances" in definition;
}

export function isPlan(definition: Resource): boolean {
  return isTemplate(definition) && !hasPrefix(definition);
}

/** Returns a resource's name, or a template's prefix. */
export function startOf(definition: Resource): string {
  return hasPrefix(definition) ? definition.match.slice(0, -1) : definition.name;
}

/** Returns the template with the longest prefix of a name. */
export function templateOf(name: string, definitions: Resource[]): Template | undefined {
  return definitions
    .filter(hasPrefix)
    .filter((template) => name.startsWith(startOf(template)))
    .sort((a, b) => b.match.length - a.match.length)[0];
}

/** Returns the definition that a template gives to a name. */
export function instanceOf(
  { match: _match, instances: _instances, own: _own, follows: _follows, ...template }: Template,
  name: string,
): Resource {
  return { ...template, name, template: template.name };
}

/**
 * Returns true if the definition has only rate limits, and no budgets. Lane settings and fast grants also
 * disqualify a budget, but are ignored here, so that the budget's page can offer to remove them.
 */
export function mayBeBudget(definition: Resource): boolean {
  const hasOnlyRates = Object.values(definition.limits).every((limit) => limit.kind === "rate");
  return hasOnlyRates && budgetRanges(definition, "").length === 0;
}

/**
 * A limit on spend also identifies a budget that nothing names yet, unless it has lanes. `isComplete` is false
 * if definitions may be missing.
 */
export function roleOf(subject: Resource, definitions: Resource[], isComplete: boolean): Role {
  if (!mayBeBudget(subject)) return { isBudget: false, needsCopies: false, sources: [] };
  const covered = isPlan(subject) ? definitions.filter(({ plan }) => plan === subject.name) : [subject];
  const ranges = covered.map((each) => ({ start: startOf(each), isPrefix: hasPrefix(each) }));
  const sources = definitions.filter((definition) =>
    budgetRanges(definition, "").some((range) =>
      ranges.some((own) => covers(range, own.start) || covers(own, range.start)),
    ),
  );
  const hasCopies = subject.regional_copies === true;
  const limitsSpend = Object.entries(subject.limits).some(([name, limit]) => isSpend(name, limit));
  return {
    isBudget: hasCopies || sources.length > 0 || (limitsSpend && !(isComplete && hasEntries(subject.lanes))),
    needsCopies: hasCopies && (!isComplete || sources.some(({ placement }) => placement !== "global")),
    sources,
  };
}

export function recordsUsage({ usage_days, prices }: Resource): boolean {
  return Boolean(usage_days) || hasEntries(prices);
}

/** Returns the definitions that record no usage. It omits budgets, because their resources record it. */
export function withoutUsage(definitions: Resource[]): Resource[] {
  const isBudget = budgetMatcher(definitions);
  return definitions.filter((each) => !recordsUsage(each) && !isBudget(startOf(each)));
}
