// The editor of an existing resource, override, template or plan.

import { useState } from "preact/hooks";
import type { ResourceStats } from "../../api/types.ts";
import { useReview } from "../../live/review.ts";
import type { LoadedRole } from "../../live/role.ts";
import { NO_EDITS, readForm } from "../../words/form.ts";
import { hasEntries } from "../../words/format.ts";
import { inheritancePatch, templateAbove } from "../../words/inherit.ts";
import { textOf } from "../../words/names.ts";
import { DefinitionFields } from "./fields.tsx";
import { Inheritance, PlanField } from "./inheritance.tsx";
import { type EditProps, PatchDialog } from "./patch-dialog.tsx";

interface Props extends EditProps {
  role: LoadedRole;
  stats: ResourceStats | null;
}

export function EditDialog({ resource, role, stats, ...dialog }: Props) {
  const [base, setBase] = useState(resource);
  const [edits, setEdits] = useState(NO_EDITS);

  // The server applies a plan and `follow` before the rest of a patch, so the fields start from that result.
  const inheritance = inheritancePatch(base, edits);
  const inherits = hasEntries(inheritance);
  const inherited = useReview(inherits ? { path: dialog.path, body: inheritance, base } : null, 0);
  const start = inherited?.result ?? base;
  const form = readForm(start, edits);
  const own = templateAbove(start) || start.plan ? (start.own ?? []) : null;
  const editor = { start, edits, form, own, onEdits: setEdits };

  return (
    <PatchDialog
      {...dialog}
      title={`Edit ${textOf(resource.name)}`}
      base={base}
      onRebase={setBase}
      patch={form.patch && { ...inheritance, ...form.patch }}
      isPending={inherits && !inherited}
      stats={stats}
    >
      <DefinitionFields
        editor={editor}
        isOrdinary={role.isOrdinary}
        offersCopies={base.placement === "global" && !role.needsCopies}
      />
      <PlanField editor={editor} base={base} />
      <Inheritance editor={editor} start={start} />
      {!role.isOrdinary && (
        <p class="why">
          {role.restriction} A budget has no concurrency limit, queue, lanes or budgets of its own.
          {role.needsCopies && " Its regional copies stay on, because regional resources may need them."}
        </p>
      )}
    </PatchDialog>
  );
}
