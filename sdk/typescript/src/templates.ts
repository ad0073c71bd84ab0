import { type Cluster, templateCall } from "./cluster.js";
import { applyPatch, CHANGE_OPTIONS, flagQuery, items, listPath, pages, put } from "./management.js";
import { objectOf } from "./replies.js";
import type { Call } from "./transport.js";
import type {
  ChangeOptions,
  Changes,
  PatchOptions,
  PutOptions,
  Template,
  TemplateStats,
  TemplateView,
} from "./types.js";
import { checkOptions, invalid } from "./validate.js";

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

  /**
   * Returns all instances and overrides that have any usage, fullest first, and the paused ones.
   * A `minUtilization` of 0.8 keeps those in `fullest` that have used 80 % of a limit.
   */
  async stats(name: string, options: { minUtilization?: number | undefined } = {}): Promise<TemplateStats> {
    checkOptions(options, ["minUtilization"]);
    const { minUtilization: min } = options;
    if (min !== undefined && !(typeof min === "number" && min >= 0 && min <= 1))
      throw invalid("minUtilization", min, "a fraction from 0 to 1, such as 0.8");
    const call = templateCall("GET", name, listPath("/stats", { min_utilization: min?.toString() }));
    const all: TemplateStats[] = [];
    for await (const page of pages<TemplateStats>(this.#cluster, call, "fullest")) all.push(page);
    const { scanned, nearly_exhausted, paused_count, age_ms } = all[0] as TemplateStats;
    // A node that has lost its scan between two pages lists everything again.
    const joined = (list: "fullest" | "paused") => [
      ...new Map(all.flatMap((page) => page[list]).map((each) => [each.name, each])).values(),
    ];
    return {
      scanned,
      nearly_exhausted,
      paused_count,
      age_ms,
      fullest: joined("fullest"),
      paused: joined("paused"),
    };
  }

  /** Iterates over all templates in name order. */
  list(): AsyncGenerator<TemplateView> {
    return items(this.#cluster, { method: "GET", path: listPath("/v1/templates"), subject: "list" });
  }

  async #view(call: Call): Promise<TemplateView> {
    return objectOf(await this.#cluster.call(call)) as unknown as TemplateView;
  }
}
