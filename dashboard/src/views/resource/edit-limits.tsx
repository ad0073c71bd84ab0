// The "Change limits" dialog of a resource or a template, with a preview of the effect.

import { useState } from "preact/hooks";
import type { ResourceStats } from "../../api/types.ts";
import { Field } from "../../ui/field.tsx";
import { draftOf, type Edits, isAdaptive, type LimitDraft, preview } from "../../words/change.ts";
import { canHaveCopies } from "../../words/copies.ts";
import { grantsOf } from "../../words/grants.ts";
import { exactDuration } from "../../words/input.ts";
import { textOf } from "../../words/names.ts";
import { AdaptiveField } from "./adaptive-field.tsx";
import { CopiesField } from "./copies-field.tsx";
import { GrantsField } from "./grants-field.tsx";
import { LimitFields } from "./limit-fields.tsx";
import { type EditProps, PatchDialog } from "./patch-dialog.tsx";

export function EditLimits({ resource, stats, ...dialog }: EditProps & { stats: ResourceStats | null }) {
  const [base, setBase] = useState(resource);
  const [edits, setEdits] = useState<Edits>({ limits: new Map() });
  const change = preview(base, edits, stats);
  const ready = change.lines.length > 0 && change.errors.size === 0 && !change.maxWaitError;

  const edit = (name: string, fields: Partial<LimitDraft>) =>
    setEdits((old) => ({
      ...old,
      limits: new Map(old.limits).set(name, { ...old.limits.get(name), ...fields }),
    }));

  return (
    <PatchDialog
      {...dialog}
      title={`Change limits of ${textOf(resource.name)}`}
      base={base}
      onRebase={setBase}
      lines={change.lines}
      patch={ready ? change.patch : null}
    >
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
      {canHaveCopies(base) && (
        <CopiesField
          value={edits.copies ?? Boolean(base.regional_copies)}
          onChange={(copies) => setEdits((old) => ({ ...old, copies }))}
        />
      )}
    </PatchDialog>
  );
}
