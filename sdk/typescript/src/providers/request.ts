/** The model and the estimated load of a request. */

import { Buffer } from "node:buffer";
import type { Load } from "../types.js";
import { isObject } from "../validate.js";
import { count, ESTIMATE, formatOf, type Provider, select, strings, tokens } from "./profile.js";

/** Keeps the sum of input and output within the largest load. */
const OUTPUT_MAX = 2 ** 52;

export type Kind = "generate" | "embed" | undefined;

export interface Body {
  json: unknown;
  bytes: number;
  text?: string;
}

export function kindOf(provider: Provider, method: string, path: string): Kind {
  const format = method === "POST" ? formatOf(provider) : undefined;
  return (["generate", "embed"] as const).find((kind) => format?.[kind].some((end) => path.endsWith(end)));
}

export function modelOf(method: string, path: string, json: unknown): string | undefined {
  if (method !== "POST") return undefined;
  const inPath = ESTIMATE.model_after.map((marker) => path.split(marker)[1]?.split(/[/:]/)[0]);
  return inPath.find(Boolean) ?? (strings(json, "model")[0] || undefined);
}

/** The expected output of requests that set no maximum. */
export class OutputAverage {
  #value = ESTIMATE.initial_output;

  get value(): number {
    return Math.ceil(this.#value);
  }

  add(output: number): void {
    this.#value += (Math.min(output, OUTPUT_MAX) - this.#value) * ESTIMATE.average_weight;
  }
}

/** Returns the load, and whether its output is the running average. */
export function estimate(
  provider: Provider,
  kind: Kind,
  { json, bytes }: Body,
  average: OutputAverage,
): { load: Load; averaged: boolean } {
  const format = formatOf(provider);
  if (!format || !kind) return { load: format ? {} : 1, averaged: false };

  const input = tokens(isObject(json) ? size(format.input.flatMap((path) => select(json, path))) : bytes);
  if (kind === "embed") return { load: { input, output: 0 }, averaged: false };
  const positive = (paths: string[]) => paths.map((path) => count(json, path)).find(Boolean);
  const max = positive(format.max_output);
  const output = max ? Math.min(max * (positive(format.choices) ?? 1), OUTPUT_MAX) : average.value;
  return { load: { input, output }, averaged: !max };
}

/** Sums the text in JSON values. It is iterative because the input may be deeply nested. */
function size(roots: unknown[]): number {
  let bytes = 0;
  // The key is null for an element of an array.
  const stack = roots.map((value): [string | null, unknown] => ["", value]);
  for (let next = stack.pop(); next; next = stack.pop()) {
    const [key, value] = next;
    if (typeof value === "string") {
      const binary = value.startsWith("data:") || ESTIMATE.binary_keys.includes(key ?? "");
      bytes += Math.min(Buffer.byteLength(value), binary ? ESTIMATE.binary_bytes : Infinity);
    } else if (typeof value === "number" && key === null) {
      bytes += ESTIMATE.bytes_per_token;
    } else if (Array.isArray(value)) {
      for (const element of value) stack.push([null, element]);
    } else if (isObject(value)) {
      for (const member of Object.entries(value))
        if (!ESTIMATE.skip_keys.includes(member[0])) stack.push(member);
    }
  }
  return bytes;
}
