// Types into the editor without a browser.

import { type Edits, NO_EDITS, readForm, type Settings } from "../src/words/form.ts";

export function typed(texts: Record<string, string>, more: Partial<Edits> = {}): Edits {
  return { ...NO_EDITS, texts: new Map(Object.entries(texts)), ...more };
}

export function patchOf(start: Settings, texts: Record<string, string>, more: Partial<Edits> = {}) {
  return readForm(start, typed(texts, more)).patch;
}

export function errorsOf(start: Settings, texts: Record<string, string>): Record<string, string> {
  return Object.fromEntries(readForm(start, typed(texts)).errors);
}
