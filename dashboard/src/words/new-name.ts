// Reads the name of a new resource, template or plan.

import type { Template } from "../api/types.ts";
import { freeName } from "./form.ts";
import { isEncoded, nameOf } from "./names.ts";

export interface NewName {
  name: string;
  /** The pattern, if this is a template. */
  match?: string;
  errors: { name?: string; template?: string };
}

export function nameError(name: string): string {
  if (name === "") return "Enter a name.";
  if (name.length > 256) return "A name has at most 256 characters when percent-encoded.";
  if (name === "." || name === "..") return "This name is not valid in a URL.";
  return isEncoded(name) ? "" : "Percent-encode the whole name if it has %, *, or outer or invisible spaces.";
}

function prefixError(prefix: string): string {
  if (prefix.includes("*")) return "A template's pattern has one *, at its end. In a name, write * as %2A.";
  return nameError(prefix);
}

/** A text that ends with `*` is a pattern. Its template is named after it, unless `template` is given. */
export function readNewName(text: string, template: string, existing: Template[]): NewName {
  const typed = text.trim();
  const prefix = nameOf(typed.replace(/\*$/, ""));
  const error = typed === "*" ? "" : prefixError(prefix);
  const errors = error ? { name: error } : {};
  if (!typed.endsWith("*")) return { name: prefix, errors };

  const match = `${prefix}*`;
  const taken = existing.filter((each) => each.match !== match).map((each) => each.name);
  const name = nameOf(template.trim()) || freeName(prefix.replace(/[:/._-]*$/, "") || "all", taken);
  return { name, match, errors: error || !nameError(name) ? errors : { template: nameError(name) } };
}
