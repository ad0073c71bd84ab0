import { type Cluster, templateCall } from "./cluster.js";
import { applyPatch, CHANGE_OPTIONS, flagQuery, items, listPath, put } from "./management.js";
import { objectOf } from "./replies.js";
import type { Call } from "./transport.js";
import type { ChangeOptions, Changes, PatchOptions, PutOptions, Template, TemplateView } from "./types.js";
import { checkOptions } from "./validate.js";

/**
 * Management of templates. The first acquire of a matching name creates a resource, an instance. A template
 * without `match` is a plan, which applies to the resources that name it as their `plan`.
 */
export class Templates {
  readonly #cluster: Cluster;

  /** @internal */
  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  /**
   * Creates or changes a template, by the rules of `resources.put`. The resources that follow it change at
   * once and keep their usage.
   */
  async put(name: string, template: Template, options: PutOptions = {}): Promise<TemplateView> {
    const reply = await put(this.#cluster, name, template, options, templateCall);
    return objectOf(reply) as unknown as TemplateView;
  }

  /** Applies a JSON merge patch. `match` and `placement` cannot change. */
  async patch(name: string, patch: Omit<Changes, "plan">, options: PatchOptions = {}): Promise<TemplateView> {
    const reply = await applyPatch(this.#cluster, name, patch, options, templateCall);
    return objectOf(reply) as unknown as TemplateView;
  }

  /** Returns a template, or throws `NotFound`. */
  async get(name: string): Promise<TemplateView> {
    return this.#view(templateCall("GET", name));
  }

  /**
   * Deletes a template. Its instances return to an enclosing template, or else are deleted too, which
   * without `force` throws `Conflict` if one has a lease. The definitions that followed it keep their settings.
   */
  async delete(name: string, options: ChangeOptions & { force?: boolean } = {}): Promise<void> {
    checkOptions(options, ["force", ...CHANGE_OPTIONS]);
    await this.#cluster.call(templateCall("DELETE", name, flagQuery(options)));
  }

  /** Iterates over all templates in name order. */
  list(): AsyncGenerator<TemplateView> {
    return items(this.#cluster, { method: "GET", path: listPath("/v1/templates"), subject: "list" });
  }

  async #view(call: Call): Promise<TemplateView> {
    return objectOf(await this.#cluster.call(call)) as unknown as TemplateView;
  }
}
