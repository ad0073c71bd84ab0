// The dialogs that change and remove the settings of a lane, for a resource or a template.

import { useState } from "preact/hooks";
import { Field } from "../../ui/field.tsx";
import { isAdaptive } from "../../words/change.ts";
import { type LaneEdits, type LaneField, laneChange, laneNameOf } from "../../words/lane-change.ts";
import { limitWords } from "../../words/limits.ts";
import { textOf } from "../../words/names.ts";
import { type EditProps, PatchDialog } from "../editor/patch-dialog.tsx";

/** `lane` is the lane or prefix to change. If it is empty, the dialog asks for one. */
export function EditLane({ lane, resource, ...dialog }: EditProps & { lane: string }) {
  const [base, setBase] = useState(resource);
  const [typed, setTyped] = useState("");
  const [edits, setEdits] = useState<LaneEdits>(new Map());
  const { weight, amounts, patch } = laneChange(base, lane || laneNameOf(typed), edits);

  const field = ({ label, text, error, isMoney }: LaneField, hint: string) => (
    <Field
      key={label}
      label={label}
      value={text}
      error={error}
      hint={isMoney ? `${hint} In currency, such as 2.50.` : hint}
      numeric
      decimal={isMoney}
      onInput={(value) => setEdits((old) => new Map(old).set(label, value))}
    />
  );

  const title = `Change ${lane ? `the lane ${textOf(lane)}` : "a lane"} of ${textOf(resource.name)}`;
  return (
    <PatchDialog {...dialog} title={title} base={base} onRebase={setBase} patch={patch}>
      {!lane && (
        <Field
          label="Lane"
          value={typed}
          hint="A name, a prefix such as pro:*, or * for each other lane."
          suggestions={Object.keys(base.lanes ?? {}).map(textOf)}
          onInput={setTyped}
        />
      )}
      {field(weight, "The lane's share while lanes compete.")}
      {Object.entries(base.limits).map(([name, limit]) => (
        <fieldset key={name} class="limit-edit pairs">
          <legend>
            <code>{name}</code> <span class="muted">{limitWords(name, limit, isAdaptive(base))}</span>
          </legend>
          {amounts.filter((one) => one.limit === name).map((one) => field(one, "Empty for none."))}
        </fieldset>
      ))}
    </PatchDialog>
  );
}

export function RemoveLane({ lane, resource, ...dialog }: EditProps & { lane: string }) {
  const [base, setBase] = useState(resource);
  const title = `Remove the settings of the lane ${textOf(lane)}`;
  return (
    <PatchDialog {...dialog} title={title} base={base} onRebase={setBase} patch={{ lanes: { [lane]: null } }}>
      <p>
        Its waiting and held leases are kept. The settings of a matching prefix, if any, then apply to it.
      </p>
    </PatchDialog>
  );
}
