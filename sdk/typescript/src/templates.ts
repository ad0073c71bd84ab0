import { type Cluster, templateCall } from "./cluster.js";
import { applyPatch, listPath, pages, put } from "./management.js";
import { objectOf } from "./replies.js";
import type { Call } from "./transport.js";
import type { Patch, Resource, Template, TemplateView } from "./types.js";
import { checkOptions } from "./validate.js";

/** Management of templates. The first acquire of a matching name creates a resource, an instance. */
export class Templates {
  readonly #cluster: Cluster;

  /** @internal */
  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  /** Creates or replaces a template. Its instances follow at once and keep their usage. */
  async put(
    name: string,
    template: Template,
    options: { ifVersion?: number; createOnly?: boolean } = {},
  ): Promise<TemplateView> {
    const reply = await put(this.#cluster, name, template, options, templateCall);
    return objectOf(reply) as unknown as TemplateView;
  }

  /** Applies a JSON merge patch. `match` and `placement` cannot change. */
  async patch(
    name: string,
    patch: Patch<Resource>,
    options: { ifVersion?: number } = {},
  ): Promise<TemplateView> {
    const reply = await applyPatch(this.#cluster, name, patch, options, templateCall);
    return objectOf(reply) as unknown as TemplateView;
  }

  /** Returns a template, or throws `NotFound`. */
  async get(name: string): Promise<TemplateView> {
    return this.#view(templateCall("GET", name));
  }

  /**
   * Deletes a template. Its instances return to an enclosing template, or else are deleted too, which
   * without `force` throws `Conflict` if one has a lease.
   */
  async delete(name: string, options: { force?: boolean } = {}): Promise<void> {
    checkOptions(options, ["force"]);
    await this.#cluster.call(templateCall("DELETE", name, options.force ? "?force=true" : ""));
  }

  /** Iterates over all templates in name order. */
  list(): AsyncGenerator<TemplateView> {
    return pages(this.#cluster, { method: "GET", path: listPath("/v1/templates"), subject: "list" });
  }

  async #view(call: Call): Promise<TemplateView> {
    return objectOf(await this.#cluster.call(call)) as unknown as TemplateView;
  }
}
