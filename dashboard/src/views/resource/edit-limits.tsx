// The "Change limits" dialog of a resource or a template, with a preview of the effect.

import { useState } from "preact/hooks";
import type { ResourceStats } from "../../api/types.ts";
import type { LoadedRole } from "../../live/role.ts";
import { Field } from "../../ui/field.tsx";
import {
  draftOf,
  type Edits,
  isAdaptive,
  type LimitDraft,
  maxWaitText,
  preview,
} from "../../words/change.ts";
import { canHaveCopies } from "../../words/copies.ts";
import { grantsOf } from "../../words/grants.ts";
import { textOf } from "../../words/names.ts";
import { AdaptiveField } from "./adaptive-field.tsx";
import { CopiesField } from "./copies-field.tsx";
import { GrantsField } from "./grants-field.tsx";
import { LimitFields } from "./limit-fields.tsx";
import { type EditProps, PatchDialog } from "./patch-dialog.tsx";

interface Props extends EditProps {
  role: LoadedRole;
  stats: ResourceStats | null;
}

/** A budget gets no field that could stop it from being a budget. */
export function EditLimits({ resource, role, stats, ...dialog }: Props) {
  const { isOrdinary, needsCopies } = role;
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
      {!isOrdinary && !role.isBudget && !role.definitions.loading && (
        <p class="muted">
          Some resources could not be read, and they may use this one as a budget. Change its lanes and other
          settings with the command line.
        </p>
      )}
      {Object.entries(base.limits).map(([name, limit]) => (
        <LimitFields
          key={name}
          name={name}
          limit={limit}
          isBudget={!isOrdinary}
          adaptive={isAdaptive(base)}
          draft={draftOf(name, limit, isAdaptive(base), edits.limits.get(name))}
          errors={change.errors.get(name)}
          onEdit={(fields) => edit(name, fields)}
        />
      ))}
      {isOrdinary && (
        <Field
          label="Maximum wait"
          value={edits.maxWait ?? maxWaitText(base)}
          hint="If empty, each request's own timeout applies. With 0, a request that does not fit is rejected."
          error={change.maxWaitError}
          onInput={(maxWait) => setEdits((old) => ({ ...old, maxWait }))}
        />
      )}
      {isOrdinary && Object.values(base.limits).some((limit) => limit.kind === "rate") && (
        <AdaptiveField
          value={edits.adaptive ?? isAdaptive(base)}
          onChange={(adaptive) => setEdits((old) => ({ ...old, adaptive }))}
        />
      )}
      {(isOrdinary || base.grants === "fast") && (
        <GrantsField
          value={edits.grants ?? grantsOf(base)}
          onChange={(grants) => setEdits((old) => ({ ...old, grants }))}
        />
      )}
      {canHaveCopies(base) && !needsCopies && (
        <CopiesField
          value={edits.copies ?? Boolean(base.regional_copies)}
          onChange={(copies) => setEdits((old) => ({ ...old, copies }))}
        />
      )}
    </PatchDialog>
  );
}
