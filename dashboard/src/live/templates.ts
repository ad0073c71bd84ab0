import { useRef } from "preact/hooks";
import { readPages } from "../api/pages.ts";
import type { Template } from "../api/types.ts";
import { templateOf } from "../words/role.ts";
import { type Loaded, useLoaded } from "./loaded.ts";
import { type Polled, usePolled } from "./polled.ts";

const PAGES_MAX = 10;

function readTemplates(signal: AbortSignal) {
  return readPages<Template>("/v1/templates", {}, { pagesMax: PAGES_MAX, signal });
}

/** Reads the templates and plans once. */
export function useTemplates(): Loaded<Template[]> {
  return useLoaded(async (signal) => (await readTemplates(signal)).items, []);
}

/** Polls the template that matches a name, if there is one. */
export function useTemplateOf(name: string): Polled<{ template: Template | undefined }> {
  const placement = useRef<string | undefined>(undefined);
  const read = async (signal: AbortSignal) => {
    const { items, unreachable } = await readTemplates(signal);
    // The list omits the templates of such a region, as if they were deleted.
    if (unreachable.some((region) => region === placement.current))
      throw new Error(`The region ${placement.current} is unreachable.`);
    const template = templateOf(name, items);
    placement.current = template?.placement;
    return { template };
  };
  return usePolled(read, [name]);
}
