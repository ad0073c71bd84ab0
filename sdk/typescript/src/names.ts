/** The encoding of ids, such as a tenant's, into lanes and parts of resource names. */

const OTHER = /[^A-Za-z0-9._:@/+=~[\]-]/gu;
const PLAIN = /^[A-Za-z0-9._:@/+=~[\]-]+$/;
const LONE_SURROGATE = /\p{Surrogate}/u;

/** Returns the name of an id, or undefined if the value is no id. */
export function encodeId(id: unknown): string | undefined {
  if (typeof id === "string" && PLAIN.test(id)) return id;
  if (typeof id === "bigint" || Number.isSafeInteger(id)) return String(id);
  if (typeof id !== "string" || id === "" || LONE_SURROGATE.test(id)) return undefined;
  const escaped = (byte: number) => `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  return id.replace(OTHER, (character) => Array.from(new TextEncoder().encode(character), escaped).join(""));
}

/** Returns the text whose encoding is `name`, if there is one. Each text has only one, so `a%2Fb` has none. */
export function decodeName(name: string): string | undefined {
  if (PLAIN.test(name)) return name;
  try {
    const text = decodeURIComponent(name);
    return encodeId(text) === name ? text : undefined;
  } catch {
    return undefined;
  }
}
