// The button that deletes a resource, or returns an override to its template.

import { useState } from "preact/hooks";
import { get, resourcePath, templatePath } from "../../api/client.ts";
import type { Resource, ResourceStats, Template } from "../../api/types.ts";
import { denialOf } from "../../live/key.ts";
import { write } from "../../live/outcome.ts";
import type { LoadedRole } from "../../live/role.ts";
import { Confirm } from "../../ui/dialog.tsx";
import { disabledBy } from "../../ui/parts.tsx";
import { limitWords } from "../../words/limits.ts";
import { unitsOf } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import { keepsBudget } from "../../words/role.ts";

interface Props {
  resource: Resource;
  stats: ResourceStats | undefined;
  role: LoadedRole;
  /** The template that the resource overrides. */
  template: Template | undefined;
  /** Reloads the template. */
  onStale: () => void;
  onDone: () => void;
}

/** Reads the override's version, so that If-Match fails if another client removes the override first. */
async function overrideVersion(name: string): Promise<number> {
  const { version, template } = await get<Resource>(resourcePath(name));
  if (template) throw new Error(`${textOf(name)} already follows its template.`);
  return version;
}

/** Describes the template's limits that the current usage would exhaust. */
function exhaustedWords(template: Template, stats: ResourceStats | undefined): string {
  const sentences = Object.entries(template.limits).flatMap(([name, limit]) => {
    const [used, units] = [stats?.limits[name]?.used ?? 0, unitsOf(name, limit)];
    if (used < limit.quota) return [];
    const until = limit.period ? `the next ${limit.period}` : "the usage falls";
    return `It has used ${units(used)}, and the template allows ${units(limit.quota)}. Nothing is granted until ${until}.`;
  });
  return sentences.join(" ");
}

export function RemoveButton({ resource, stats, role, template, onStale, onDone }: Props) {
  const [asking, setAsking] = useState(false);
  const { name, version } = resource;
  const isSafe = role.isOrdinary || (template && keepsBudget(template, role));
  if (!role.definitions.value || !isSafe) return null;
  const warning = template ? exhaustedWords(template, stats) : "";
  const onClose = () => setAsking(false);
  const remove = () =>
    write(resourcePath(name), {
      method: "DELETE",
      version,
      message: `${textOf(name)} was deleted.`,
      href: "#/",
    });
  const removeOverride = async (shown: Template) => {
    // This read also fails if the template is gone, in which case the DELETE would remove the resource.
    const latest = await get<Template>(templatePath(shown.name));
    if (latest.effective_index !== shown.effective_index) {
      onStale();
      throw new Error("The template was changed in the meantime. Check its limits, and try again.");
    }
    await write(resourcePath(name), {
      method: "DELETE",
      version: await overrideVersion(name),
      message: `${textOf(name)} follows the template ${textOf(shown.name)} again.`,
      warning,
    });
    onDone();
  };

  return (
    <>
      <button type="button" class="button" {...disabledBy(denialOf(name))} onClick={() => setAsking(true)}>
        {template ? "Return to the template" : "Delete"}
      </button>
      {asking && template && (
        <Confirm
          title={`Return ${textOf(name)} to its template?`}
          action="Remove the override"
          onClose={onClose}
          run={() => removeOverride(template)}
        >
          <p class="break">
            It {resource.plan && `leaves the plan ${textOf(resource.plan)}, and `}gets the limits of the
            template {textOf(template.name)}:
          </p>
          {Object.entries(template.limits).map(([key, limit]) => (
            <p key={key}>
              <code>{key}</code> {limitWords(key, limit, template.feedback?.adaptive)}
            </p>
          ))}
          {warning && <p class="warn-text">{warning}</p>}
        </Confirm>
      )}
      {asking && !template && (
        <Confirm
          title={`Delete ${textOf(name)}?`}
          action="Delete the resource"
          onClose={onClose}
          run={remove}
        >
          <p>Its waiting requests are rejected, its held leases end, and later acquires fail.</p>
          <p class="muted">This cannot be undone. Its rows on the Usage page are kept.</p>
        </Confirm>
      )}
    </>
  );
}
