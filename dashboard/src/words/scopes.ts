// Decides what an API key allows, by the same rules as the server.

import type { KeyAction, KeyView } from "../api/types.ts";

/** Returns the name patterns on which a key allows an action. */
export function patternsOf({ scopes }: Pick<KeyView, "scopes">, action: KeyAction): string[] {
  return scopes
    .filter((scope) => scope.action === action)
    .flatMap(({ resources }) => (resources?.length ? resources : ["*"]));
}

/** Returns true if a pattern, in which `*` matches any characters, matches all of `name`. */
function matches(pattern: string, name: string): boolean {
  const [prefix = "", ...parts] = pattern.split("*");
  const suffix = parts.pop();
  if (suffix === undefined) return pattern === name;
  if (!name.startsWith(prefix)) return false;
  let position = prefix.length;
  for (const part of parts) {
    const found = name.indexOf(part, position);
    if (found < 0) return false;
    position = found + part.length;
  }
  return name.slice(position).endsWith(suffix);
}

/** `name` can be a template's pattern, such as `tenant:*`. Only a `*` of the key matches its `*`. */
export function allows(key: Pick<KeyView, "scopes">, action: KeyAction, name: string): boolean {
  return patternsOf(key, action).some((pattern) => matches(pattern, name));
}
