// The API key in use, and the changes that it does not allow.

import { signal } from "@preact/signals";
import { keyVersion } from "../api/client.ts";
import { readKey } from "../api/scope.ts";
import type { KeyView, Resource } from "../api/types.ts";
import { textOf } from "../words/names.ts";
import { hasPrefix, isPlan } from "../words/role.ts";
import { allows } from "../words/scopes.ts";

const RETRY_MS = 5_000;

/** Null without a key, and until it is read. Every control is then enabled, and the server decides. */
export const currentKey = signal<KeyView | null>(null);

/** Reads the key's description at the start, and whenever the user enters another key. */
export function watchKey(): void {
  keyVersion.subscribe((version) => {
    const read = async () => {
      const key = await readKey().catch(() => undefined);
      if (version !== keyVersion.peek()) return;
      if (key === undefined) setTimeout(read, RETRY_MS);
      else currentKey.value = key;
    };
    currentKey.value = null;
    void read();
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
