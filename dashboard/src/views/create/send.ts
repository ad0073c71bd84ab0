// Creates a resource or a template.

import { resourcePath, templatePath } from "../../api/client.ts";
import type { Resource } from "../../api/types.ts";
import { write } from "../../live/outcome.ts";
import { resourceHref, templateHref } from "../../router.ts";
import { withCurrency } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import type { Definition } from "../../words/presets.ts";

/** Creates the resource or the template, and opens its page. */
export function createResource(name: string, body: Definition): Promise<void> {
  return write<Resource>((body.match ? templatePath : resourcePath)(name), {
    method: "PUT",
    body: withCurrency(body),
    version: 0,
    message: ({ placement }) => `${textOf(name)} was created, with the placement ${placement}.`,
    href: (body.match ? templateHref : resourceHref)(name),
  });
}
