// The "Change limits" dialog of a resource or a template, with a preview of the effect.

import { useState } from "preact/hooks";
import { ApiError, call, failureWords, get, idempotencyKey } from "../../api/client.ts";
import type { Resource, ResourceStats } from "../../api/types.ts";
import { Dialog } from "../../ui/dialog.tsx";
import { Field } from "../../ui/field.tsx";
import { Problem } from "../../ui/parts.tsx";
import { draftOf, type Edits, isAdaptive, type LimitDraft, preview } from "../../words/change.ts";
import { count } from "../../words/format.ts";
import { grantsOf } from "../../words/grants.ts";
import { exactDuration } from "../../words/input.ts";
import { textOf } from "../../words/names.ts";
import { AdaptiveField } from "./adaptive-field.tsx";
import { GrantsField } from "./grants-field.tsx";
import { LimitFields } from "./limit-fields.tsx";

interface Props {
  /** The API path of the resource or template. */
  path: string;
  resource: Resource;
  stats: ResourceStats | null;
  /** A remark on the reach of the change. */
  note: string | undefined;
  onClose: () => void;
  onDone: (message: string) => void;
}

export function EditLimits({ path, resource, stats, note, onClose, onDone }: Props) {
  // Edits apply to the version at the opening, and If-Match rejects any other.
  const [base, setBase] = useState(resource);
  const [edits, setEdits] = useState<Edits>({ limits: new Map() });
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState("");
  const change = preview(base, edits, stats);
  const ready = change.lines.length > 0 && change.errors.size === 0 && !change.maxWaitError;

  const edit = (name: string, fields: Partial<LimitDraft>) =>
    setEdits((old) => ({
      ...old,
      limits: new Map(old.limits).set(name, { ...old.limits.get(name), ...fields }),
    }));

  const apply = async (event: Event) => {
    event.preventDefault();
    if (!ready || busy) return;
    setBusy(true);
    setError("");
    try {
      const { body } = await call<Resource>(path, {
        method: "PATCH",
        body: change.patch,
        headers: { "If-Match": `"${base.version}"`, "Idempotency-Key": idempotencyKey() },
      });
      onDone(`Version ${count(body.version)} took effect at log index ${count(body.effective_index)}.`);
      onClose();
    } catch (failure) {
      const conflict = failure instanceof ApiError && failure.status === 412;
      const latest = conflict ? await get<Resource>(path).catch(() => null) : null;
      if (latest) setBase(latest);
      setError(
        latest
          ? "The limits were changed in the meantime. The preview now compares with the latest version."
          : failureWords(failure),
      );
      setBusy(false);
    }
  };

  return (
    <Dialog title={`Change limits of ${textOf(resource.name)}`} onClose={onClose} wide>
      <form class="edit" onSubmit={apply}>
        {note && <p class="muted">{note}</p>}
        {Object.entries(base.limits).map(([name, limit]) => (
          <LimitFields
            key={name}
            name={name}
            limit={limit}
            adaptive={isAdaptive(base)}
            draft={draftOf(name, limit, isAdaptive(base), edits.limits.get(name))}
            errors={change.errors.get(name)}
            onEdit={(fields) => edit(name, fields)}
          />
        ))}
        <Field
          label="Maximum wait"
          value={edits.maxWait ?? exactDuration(base.queue.max_wait_ms)}
          hint="With 0, a request that does not fit is rejected."
          error={change.maxWaitError}
          onInput={(maxWait) => setEdits((old) => ({ ...old, maxWait }))}
        />
        {Object.values(base.limits).some((limit) => limit.kind === "rate") && (
          <AdaptiveField
            value={edits.adaptive ?? isAdaptive(base)}
            onChange={(adaptive) => setEdits((old) => ({ ...old, adaptive }))}
          />
        )}
        <GrantsField
          value={edits.grants ?? grantsOf(base)}
          onChange={(grants) => setEdits((old) => ({ ...old, grants }))}
        />
        <div class="preview" aria-live="polite">
          <h3>Preview</h3>
          {change.lines.length === 0 ? (
            <p class="muted">No changes yet.</p>
          ) : (
            <ul>
              {change.lines.map((line) => (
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
          <button type="submit" class="button primary" disabled={!ready || busy}>
            Apply
          </button>
        </div>
      </form>
    </Dialog>
  );
}
