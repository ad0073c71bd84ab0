// Converts between names and their text. The server knows the id `auth0|123` as `auth0%7C123`.

const OTHER = /[^A-Za-z0-9._:@/+=~[\]-]/gu;
/** Text that could be taken for a name or a pattern, or that has invisible characters. */
const MISLEADING = /[%*\p{C}\p{Zl}\p{Zp}]|^\s|\s$/u;

function encode(text: string): string {
  const escaped = (byte: number) => `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  return text.replace(OTHER, (character) =>
    Array.from(new TextEncoder().encode(character), escaped).join(""),
  );
}

/** Returns the text whose encoding is `name`, if there is one. */
function decode(name: string): string | undefined {
  try {
    const text = decodeURIComponent(name);
    return encode(text) === name ? text : undefined;
  } catch {
    return undefined;
  }
}

export function isEncoded(name: string): boolean {
  return decode(name) !== undefined;
}

/** Returns the text of a name or a pattern, for display. A name whose text would mislead stays encoded. */
export function textOf(name: string): string {
  if (!name.includes("%")) return name;
  if (name.endsWith("*")) return `${textOf(name.slice(0, -1))}*`;
  const text = decode(name);
  return text === undefined || MISLEADING.test(text) ? name : text;
}

/** Returns the name that typed text stands for. A name is returned unchanged. */
export function nameOf(text: string): string {
  return MISLEADING.test(text) ? text : encode(text);
}

/** Returns the start of the names that a search text stands for. A `%` that begins no escape is text. */
export function searchedName(text: string): string {
  return isEncoded(nameOf(text)) ? nameOf(text) : text.split("%").map(nameOf).join("%25");
}
