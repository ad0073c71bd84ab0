/**
 * Finds values in JSON by the paths of the provider data, such as `choices.*.text`.
 *
 * The data has a path for every provider's spelling of a count, and a response has few of them. Each event of a
 * stream may report usage, so an {@link index} starts from the keys that an object has.
 */

import { isObject } from "../validate.js";

/** No path comes from a request or a response, so this is bounded. */
const parsed = new Map<string, string[]>();

function stepsOf(path: string): string[] {
  let steps = parsed.get(path);
  if (!steps) {
    steps = path.split(".");
    parsed.set(path, steps);
  }
  return steps;
}

/** Returns the values at the paths, without nulls. */
export function select(root: unknown, ...paths: string[]): unknown[] {
  const found: unknown[] = [];
  for (const path of paths) collect(root, stepsOf(path), 0, found);
  return found;
}

function collect(value: unknown, steps: string[], depth: number, found: unknown[]): void {
  const step = steps[depth];
  if (step === undefined) {
    if (value !== null) found.push(value);
  } else if (step === "*") {
    if (Array.isArray(value)) for (const each of value) collect(each, steps, depth + 1, found);
  } else if (isObject(value) && Object.hasOwn(value, step)) collect(value[step], steps, depth + 1, found);
}

export function strings(root: unknown, ...paths: string[]): string[] {
  return select(root, ...paths).filter((value) => typeof value === "string");
}

export function counts(root: unknown, ...paths: string[]): number[] {
  return select(root, ...paths).filter(isCount);
}

export function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && Number(value) >= 0;
}

/** Returns true if a string at one of the paths contains one of the parts. */
export function contains(root: unknown, paths: string[], parts: string[]): boolean {
  return strings(root, ...paths).some((text) => parts.some((part) => text.includes(part)));
}

/** Returns a function that lists, in order, the rules whose path begins with a key of an object. */
export function index<Rule>(
  rules: readonly Rule[],
  pathOf: (rule: Rule) => string,
): (root: unknown) => readonly Rule[] {
  const keyOf = (rule: Rule) => stepsOf(pathOf(rule))[0] as string;
  const byKey = new Map<string, Rule[]>();
  for (const rule of rules) byKey.set(keyOf(rule), [...(byKey.get(keyOf(rule)) ?? []), rule]);
  const inOrder = (a: Rule, b: Rule) => rules.indexOf(a) - rules.indexOf(b);
  const none: Rule[] = [];
  return (root) => {
    let found = none;
    if (!isObject(root)) return found;
    for (const key in root) {
      const own = byKey.get(key);
      if (own) found = found === none ? own : [...found, ...own].sort(inOrder);
    }
    return found;
  };
}

/** Returns a `select` for many fixed paths. */
export function selector(paths: readonly string[]): (root: unknown) => unknown[] {
  const pathsIn = index(paths, (path) => path);
  return (root) => select(root, ...pathsIn(root));
}

/** Returns a function that adds up the first alternative whose first path has a count. */
export function firstSum(alternatives: string[][]): (usage: unknown) => number | undefined {
  const alternativesIn = index(alternatives, ([first = ""]) => first);
  return (usage) => {
    for (const paths of alternativesIn(usage)) {
      let sum: number | undefined;
      for (const path of paths) {
        for (const value of select(usage, path)) if (isCount(value)) sum = (sum ?? 0) + value;
        if (sum === undefined) break;
      }
      if (sum !== undefined) return sum;
    }
    return undefined;
  };
}
