// The button that deletes a resource, or returns an override to its template.

import { useState } from "preact/hooks";
import { get, resourcePath, templatePath } from "../../api/client.ts";
import type { Resource, ResourceStats, Template } from "../../api/types.ts";
import { write } from "../../live/outcome.ts";
import type { LoadedRole } from "../../live/role.ts";
import { Confirm } from "../../ui/dialog.tsx";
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
  onDone: () => void;
}

/** The same DELETE resets the usage of an instance, and deletes an override whose template is gone. */
async function removeOverride(name: string, template: string, warning: string): Promise<void> {
  await get(templatePath(template));
  const latest = await get<Resource>(resourcePath(name));
  if (latest.template) throw new Error(`${textOf(name)} already follows its template.`);
  const message = `${textOf(name)} follows the template ${textOf(template)} again.`;
  await write(resourcePath(name), { method: "DELETE", version: latest.version, message, warning });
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

export function RemoveButton({ resource, stats, role, template, onDone }: Props) {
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

  return (
    <>
      <button type="button" class="button" onClick={() => setAsking(true)}>
        {template ? "Return to the template" : "Delete"}
      </button>
      {asking && template && (
        <Confirm
          title={`Return ${textOf(name)} to its template?`}
          action="Remove the override"
          onClose={onClose}
          run={() => removeOverride(name, template.name, warning).then(onDone)}
        >
          <p class="break">
            It keeps its usage, and gets the limits of the template {textOf(template.name)}:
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
