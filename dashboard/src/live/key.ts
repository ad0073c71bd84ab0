// The API key in use, and the changes that it does not allow.

import { signal } from "@preact/signals";
import { readKey } from "../api/scope.ts";
import { apiKey, keyVersion } from "../api/session.ts";
import type { KeyView, Resource } from "../api/types.ts";
import { textOf } from "../words/names.ts";
import { hasPrefix, isPlan } from "../words/role.ts";
import { allows } from "../words/scopes.ts";

const POLL_MS = 3_000;

/** Null without a key, and until it is read. Every control is then enabled, and the server decides. */
export const currentKey = signal<KeyView | null>(null);

/** Polls the key's description, so that a page without requests of its own also notices a revocation. */
export function watchKey(): void {
  keyVersion.subscribe((version) => {
    const read = async () => {
      const key = await readKey().catch(() => null);
      if (version !== keyVersion.peek()) return;
      if (key && JSON.stringify(key) !== JSON.stringify(currentKey.peek())) currentKey.value = key;
      setTimeout(read, POLL_MS);
    };
    currentKey.value = null;
    if (apiKey()) void read();
  });
}

/** Returns the names that a change of a definition can affect. Any resource can join a plan. */
function reachOf(definition: Resource): string {
  if (isPlan(definition)) return "*";
  return hasPrefix(definition) ? definition.match : definition.name;
}

/** Returns the reason why the key may not change a name or a pattern, or "" if it may. */
export function denialOf(subject: string | Resource): string {
  const key = currentKey.value;
  const name = typeof subject === "string" ? subject : reachOf(subject);
  if (!key || allows(key, "resources", name)) return "";
  return `The key "${key.name}" may not change ${textOf(name)}: that needs the scope "resources".`;
}

/** A key may also end the leases that it has acquired. A lease does not say which key that was. */
export function leaseDenialOf(name: string): string {
  const key = currentKey.value;
  return key && allows(key, "acquire", name) ? "" : denialOf(name);
}
