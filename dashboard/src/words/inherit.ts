// Tells the own fields of a definition from the inherited ones, and returns fields to their template.

import type { Resource } from "../api/types.ts";
import type { Edits, Patch } from "./form.ts";

/** The path that stands for all fields except the plan. */
export const ALL_FIELDS = "*";

/** Returns the template with the longest prefix above a definition, if there is one. */
export function templateAbove({ template, follows }: Resource): string | undefined {
  return template ?? follows ?? undefined;
}

function covers(outer: string, path: string): boolean {
  return outer === ALL_FIELDS || path === outer || path.startsWith(`${outer}.`);
}

/** Returns true if any part of a field is own. A listed path covers those under it, unless one is listed too. */
export function isOwn(own: string[], path: string): boolean {
  const isWhole = (outer: string) => !own.some((other) => other !== outer && covers(outer, other));
  return own.some((listed) => covers(path, listed) || (covers(listed, path) && isWhole(listed)));
}

/** Drops the edits of a field, and lets the field follow its template if it is own. */
export function withInherited(edits: Edits, own: string[], path: string): Edits {
  const isKept = (edited: string) => edited === "plan" || !covers(path, edited);
  return {
    texts: new Map([...edits.texts].filter(([edited]) => isKept(edited))),
    added: Object.fromEntries(Object.entries(edits.added).filter(([key]) => isKept(`limits.${key}`))),
    removed: edits.removed.filter((key) => isKept(`limits.${key}`)),
    follow: isOwn(own, path) ? [...edits.follow, path] : edits.follow,
  };
}

/** Returns the part of the patch that changes what a resource inherits. */
export function inheritancePatch(base: Resource, edits: Edits): Patch {
  const plan = edits.texts.get("plan") ?? base.plan ?? "";
  const isMoved = plan !== (base.plan ?? "");
  // Own limits would hide those of the new plan.
  const joins = isMoved && plan && isOwn(base.own ?? [], "limits");
  const follow = joins ? [...edits.follow, "limits"] : edits.follow;
  return { ...(isMoved && { plan: plan || null }), ...(follow.length > 0 && { follow }) };
}
