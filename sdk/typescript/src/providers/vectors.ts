/** Shortens the vectors in a response of embeddings, which would take as long to parse as the SDK's whole call. */

/** Text without a quote has no members. From this length, it is no name of a model or a tier either. */
const VECTOR_MIN = 256;
/** The range `+-9` has the signs, the comma, the point and the digits. */
const INNER_NUMBERS = /,[+-9eE \t\r\n]*,/g;
/** A word that is too long for `false`, and is no number, can only be in a string. */
const BASE64_START = /^(?![\deE+]{64})[\w+/]{64}/;

/** Takes any part of the JSON text. The shortened parts together are JSON with the same members. */
export function shortenVectors(part: string): string {
  return part.split('"').map(shorten).join('"');
}

function shorten(unquoted: string): string {
  if (unquoted.length < VECTOR_MIN) return unquoted;
  // A backslash may escape the next quote.
  const start = unquoted.includes("\\") ? undefined : BASE64_START.exec(unquoted)?.[0];
  return start ?? unquoted.replace(INNER_NUMBERS, ",");
}
