// The button that deletes a template or a plan.

import { useState } from "preact/hooks";
import { ApiError, templatePath } from "../../api/client.ts";
import type { Template } from "../../api/types.ts";
import { denialOf } from "../../live/key.ts";
import { write } from "../../live/outcome.ts";
import { isConflict } from "../../live/review.ts";
import type { LoadedRole } from "../../live/role.ts";
import { Confirm } from "../../ui/dialog.tsx";
import { disabledBy } from "../../ui/parts.tsx";
import { plural } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";
import { hasPrefix } from "../../words/role.ts";

interface Props {
  template: Template;
  role: LoadedRole;
}

function effectWords(template: Template): string {
  const { instances, follows } = template;
  if (!hasPrefix(template))
    return `This plan has ${plural(instances, "member")}. Members keep their settings.`;
  const names = follows
    ? `The template ${textOf(follows)} takes over the names that match ${textOf(template.match)}`
    : `Requests then fail for the names that match ${textOf(template.match)}`;
  return `${names}. It has ${plural(instances, "instance")} now. Overrides remain, and keep their settings.`;
}

function DeleteDialog({ template, role, onClose }: Props & { onClose: () => void }) {
  const [shown] = useState(template);
  const [hasLeases, setHasLeases] = useState(false);
  const name = textOf(shown.name);

  const remove = async () => {
    try {
      await write(templatePath(shown.name), {
        method: "DELETE",
        parameters: hasLeases ? { force: "true" } : {},
        version: shown.version,
        message: `The template ${name} was deleted.`,
        href: "#/templates",
      });
    } catch (failure) {
      if (!(failure instanceof ApiError)) throw failure;
      if (isConflict(failure)) throw new Error(`${name} was changed in the meantime. Go back, and check it.`);
      if (failure.problem.code !== "template-in-use") throw failure;
      setHasLeases(true);
      throw new Error("Nothing was deleted, because its instances have leases. Deleting it ends them.");
    }
  };

  return (
    <Confirm
      title={`Delete the template ${name}?`}
      action={hasLeases ? "End the leases and delete" : "Delete the template"}
      onClose={onClose}
      run={remove}
    >
      <p class="break">{effectWords(shown)}</p>
      {hasPrefix(shown) && !shown.follows && role.restriction && (
        <p class="warn-text break">{role.restriction} A request whose budget is missing is rejected.</p>
      )}
      <p class="muted">This cannot be undone. Its rows on the Usage page are kept.</p>
    </Confirm>
  );
}

export function DeleteTemplateButton(props: Props) {
  const [asking, setAsking] = useState(false);
  return (
    <>
      <button
        type="button"
        class="button"
        {...disabledBy(denialOf(props.template))}
        onClick={() => setAsking(true)}
      >
        Delete
      </button>
      {asking && <DeleteDialog {...props} onClose={() => setAsking(false)} />}
    </>
  );
}
