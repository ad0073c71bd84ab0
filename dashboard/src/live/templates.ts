import { readPages } from "../api/pages.ts";
import type { Template } from "../api/types.ts";
import { type Loaded, useLoaded } from "./loaded.ts";

const PAGES_MAX = 10;

/** Reads the templates and plans once. */
export function useTemplates(): Loaded<Template[]> {
  return useLoaded(
    async (signal) => (await readPages<Template>("/v1/templates", {}, { pagesMax: PAGES_MAX, signal })).items,
    [],
  );
}
