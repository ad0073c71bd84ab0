// A dialog that previews a merge patch of a resource or a template, and applies it to the version that it shows.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { ApiError, failureWords, get, resourcePath, templatePath } from "../../api/client.ts";
import type { Resource, ResourceStats, Template } from "../../api/types.ts";
import { useSave } from "../../live/review.ts";
import { Dialog } from "../../ui/dialog.tsx";
import { Problem } from "../../ui/parts.tsx";
import { changeLines } from "../../words/change.ts";
import type { Patch } from "../../words/form.ts";
import { count, hasEntries } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";
import { instanceOf } from "../../words/role.ts";
import { Lines, Preview } from "./preview.tsx";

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
  /** Null while a field is invalid. */
  patch: Patch | null;
  /** True while the patch is not known yet. */
  isPending?: boolean;
  stats?: ResourceStats | null;
  children: ComponentChildren;
}

export function PatchDialog(props: Props) {
  const { title, path, note, base, patch, isPending, stats, onRebase, onClose, onDone, children } = props;
  const change = patch && hasEntries(patch) && !isPending ? { path, body: patch, base } : null;
  const { review, busy, save } = useSave(change);
  const [others, setOthers] = useState<string[]>([]);
  const [readError, setReadError] = useState("");

  const apply = async (event: Event) => {
    event.preventDefault();
    const isSaved = await save({
      message: (next) =>
        `Version ${count(next.version)} took effect at log index ${count(next.effective_index)}.`,
    });
    if (!isSaved) return;
    onDone();
    onClose();
  };
  const rebase = async () => {
    setReadError("");
    try {
      const latest = await readLatest(path, base);
      setOthers(changeLines(base, latest, null));
      onRebase(latest);
    } catch (failure) {
      setReadError(failureWords(failure));
    }
  };

  const idle = change || isPending ? "" : patch ? "No changes yet." : "Correct the marked fields.";
  return (
    <Dialog title={title} onClose={onClose} busy={busy} wide>
      <form class="edit" onSubmit={apply}>
        {note && <p class="muted">{note}</p>}
        {children}
        <div class="edit-foot">
          <div class="verdict" tabIndex={0} role="region" aria-label="Effect">
            {others.length > 0 && (
              <div class="others">
                <h3>Changed in the meantime</h3>
                <Lines of={others} />
              </div>
            )}
            {review?.isConflict ? (
              <div class="problem" role="alert">
                <span>
                  {readError || `${textOf(base.name)} was changed in the meantime. Your edits are kept.`}
                </span>
                <button type="button" class="button small" onClick={rebase}>
                  Load the latest version
                </button>
              </div>
            ) : (
              review?.error && <Problem text={review.error} />
            )}
            {(!review?.error || review.result) && (
              <Preview review={review} base={base} stats={stats} idle={idle} />
            )}
          </div>
          <div class="actions">
            <button type="button" class="button" onClick={onClose}>
              Cancel
            </button>
            <button type="submit" class="button primary" disabled={!change}>
              Apply
            </button>
          </div>
        </div>
      </form>
    </Dialog>
  );
}
