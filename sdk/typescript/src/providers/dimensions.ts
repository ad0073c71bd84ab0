/** Translation between a provider's input and output, and the dimensions of the application's load. */

import type { Load } from "../types.js";
import type { Used } from "./usage.js";

/** Returns the usage to report for the load, or undefined if all of the load stays charged. */
export function inFormOfLoad(
  { input, output }: Used,
  { load, isEstimate }: { load: Load; isEstimate: boolean },
  keepsLoad: boolean,
): Load | undefined {
  if (typeof load === "number") {
    const known = (input ?? 0) + (output ?? 0);
    return (input !== undefined && output !== undefined && !keepsLoad) || known > load ? known : undefined;
  }
  const known = (isEstimate ? ["input", "output"] : Object.keys(load)).flatMap((name) => {
    const amount = shortName(name) === "input" ? input : shortName(name) === "output" ? output : undefined;
    return amount === undefined || (keepsLoad && amount < (load[name] ?? 0)) ? [] : [[name, amount]];
  });
  // An unknown dimension repeats its load, and so keeps its charge.
  return known.length > 0 ? { ...load, ...Object.fromEntries(known) } : undefined;
}

/** Returns the dimensions of a load under their short names. A number has none. */
export function dimensionsOf(load: Load): Record<string, number> {
  return Object.fromEntries(Object.entries(load).map(([name, units]) => [shortName(name), units]));
}

/** Returns `input` for `input_tokens`, `output` for `output_tokens`, and any other name unchanged. */
function shortName(dimension: string): string {
  return dimension.replace(/^(input|output)_tokens$/, "$1");
}
