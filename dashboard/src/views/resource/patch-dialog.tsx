// A dialog that previews a change of a resource or a template, and applies it as a merge patch.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { ApiError, failureWords, get, resourcePath, templatePath } from "../../api/client.ts";
import type { Resource, Template } from "../../api/types.ts";
import { write } from "../../live/outcome.ts";
import { Dialog } from "../../ui/dialog.tsx";
import { Problem } from "../../ui/parts.tsx";
import { count } from "../../words/format.ts";
import { withCurrency } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import { instanceOf } from "../../words/role.ts";

export interface EditProps {
  /** The API path of the resource or template. */
  path: string;
  resource: Resource;
  /** A remark on the reach of the change. */
  note: string | undefined;
  onClose: () => void;
  onDone: () => void;
}

/** Returns the props that the dialogs of a resource share. */
export function resourceEdit(resource: Resource, onDone: () => void): Omit<EditProps, "onClose"> {
  const note =
    resource.template &&
    `This creates an override of the fields that you change. The others still follow the template ${textOf(resource.template)}.`;
  return { path: resourcePath(resource.name), resource, note, onDone };
}

/** Reads the current definition, which for an idle instance is its template's. */
async function readLatest(path: string, { name, template }: Resource): Promise<Resource> {
  try {
    return await get<Resource>(path);
  } catch (failure) {
    if (!(template && failure instanceof ApiError && failure.status === 404)) throw failure;
    return instanceOf(await get<Template>(templatePath(template)), name);
  }
}

interface Props extends Omit<EditProps, "resource"> {
  title: string;
  /** The version that the edits apply to. If-Match rejects any other. */
  base: Resource;
  /** Receives the latest version after a conflict. */
  onRebase: (latest: Resource) => void;
  lines: string[];
  /** Null while there is no valid change. */
  patch: object | null;
  children: ComponentChildren;
}

export function PatchDialog(props: Props) {
  const { title, path, note, base, lines, patch, onRebase, onClose, onDone, children } = props;
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState("");

  const apply = async (event: Event) => {
    event.preventDefault();
    if (!patch || busy) return;
    setBusy(true);
    setError("");
    try {
      await write<Resource>(path, {
        method: "PATCH",
        body: withCurrency(patch, base.limits),
        version: base.version,
        message: (next) =>
          `Version ${count(next.version)} took effect at log index ${count(next.effective_index)}.`,
      });
      onDone();
      onClose();
    } catch (failure) {
      const conflict = failure instanceof ApiError && failure.status === 412;
      const latest = conflict ? await readLatest(path, base).catch(() => null) : null;
      if (latest) onRebase(latest);
      setError(
        latest
          ? "The limits were changed in the meantime. The preview now compares with the latest version."
          : failureWords(failure),
      );
      setBusy(false);
    }
  };

  return (
    <Dialog title={title} onClose={onClose} wide>
      <form class="edit" onSubmit={apply}>
        {note && <p class="muted">{note}</p>}
        {children}
        <div class="preview" aria-live="polite">
          <h3>Preview</h3>
          {lines.length === 0 ? (
            <p class="muted">No changes yet.</p>
          ) : (
            <ul>
              {lines.map((line) => (
                <li key={line}>{line}</li>
              ))}
            </ul>
          )}
        </div>
        {error && <Problem text={error} />}
        <div class="actions">
          <button type="button" class="button" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" class="button primary" disabled={!patch || busy}>
            Apply
          </button>
        </div>
      </form>
    </Dialog>
  );
}
