/** The size of the prompt in a request's JSON. */

import { Buffer } from "node:buffer";
import { isObject } from "../validate.js";
import { select } from "./paths.js";
import { ESTIMATE, type Format } from "./profile.js";

interface Size {
  bytes: number;
  /** True if the prompt has a cache marker. */
  marked: boolean;
}

const SKIP_KEYS = new Set(ESTIMATE.skip_keys);
const BINARY_KEYS = new Set(ESTIMATE.binary_keys);

/** A pool asks for the size of one body at each of its deployments. */
const known = new WeakMap<object, Map<Format, Size>>();

export function sizeOf(json: Record<string, unknown>, format: Format): Size {
  const sizes = known.get(json) ?? new Map<Format, Size>();
  let size = sizes.get(format);
  if (size) return size;
  size = { bytes: 0, marked: hasCacheMarker(json) };
  measure(select(json, ...format.input), false, size);
  measure(select(json, ...format.schemas), true, size);
  known.set(json, sizes.set(format, size));
  return size;
}

function hasCacheMarker(object: Record<string, unknown>): boolean {
  return object[ESTIMATE.cache_key] != null;
}

/**
 * Adds JSON values to a size. Encoded media is capped, because it is not billed by its length. The model sees all
 * of a schema, including its keys. The loop is iterative because the input may be deeply nested.
 */
function measure(roots: unknown[], isSchema: boolean, size: Size): void {
  const stack: object[] = [];
  const add = (value: unknown, isBinary = false) => {
    if (typeof value === "string") {
      const cap = !isSchema && (isBinary || value.startsWith("data:")) ? ESTIMATE.binary_bytes : Infinity;
      size.bytes += value.length >= cap ? cap : Math.min(Buffer.byteLength(value), cap);
    } else if (typeof value === "object" && value !== null) stack.push(value);
  };
  for (const root of roots) add(root);
  for (let value = stack.pop(); value; value = stack.pop()) {
    if (Array.isArray(value)) {
      for (const element of value) {
        if (typeof element === "number") size.bytes += ESTIMATE.bytes_per_token;
        else add(element);
      }
    } else if (isObject(value)) {
      size.marked ||= hasCacheMarker(value);
      for (const key of Object.keys(value)) {
        if (isSchema) size.bytes += Buffer.byteLength(key);
        else if (SKIP_KEYS.has(key)) continue;
        add(value[key], BINARY_KEYS.has(key) && value.type !== "text");
      }
    }
  }
}
