// The fields of a definition, for a new one and for a change.

import type { Grants, Limit } from "../../api/types.ts";
import { Field, SelectField } from "../../ui/field.tsx";
import { hasEntries } from "../../words/format.ts";
import { GRANTS } from "../../words/grants.ts";
import { AccountingFields } from "./accounting-fields.tsx";
import { bind, type Editor } from "./binding.tsx";
import { LimitFields } from "./limit-fields.tsx";

const SWITCH = { on: "On", off: "Off" };
const GRANT_LABELS: Record<Grants, string> = { committed: "Committed", fast: "Fast" };
const ADAPTIVE = {
  on: "Rate limits follow the provider's headers and 429s, and never exceed their quotas. An empty quota is learned from the provider.",
  off: "Rate limits stay at their quotas. A 429 only pauses the resource.",
};
const COPIES = {
  on: "Regional resources can use this budget. Each region decides against its own copy, so together they can exceed the cap.",
  off: "Only global resources can use this as a budget.",
};

interface Props {
  editor: Editor;
  /** False for a budget, which gets no field that could stop it from being one. */
  isOrdinary: boolean;
  offersCopies: boolean;
  more?: Record<string, Limit> | undefined;
}

export function DefinitionFields({ editor, isOrdinary, offersCopies, more }: Props) {
  const { start, form } = editor;
  const choice = (label: string, path: string, labels: Record<string, string>, hints: typeof labels) => (
    <SelectField
      label={label}
      choices={Object.entries(labels).map(([value, label]) => ({ value, label }))}
      hint={hints[form.texts.get(path) ?? ""] ?? ""}
      {...bind(editor, path)}
    />
  );
  return (
    <>
      <LimitFields editor={editor} isOrdinary={isOrdinary} more={more} />
      {(isOrdinary || hasEntries(start.prices)) && <AccountingFields editor={editor} />}
      {isOrdinary && (
        <>
          <Field
            label="Maximum wait"
            hint="Such as 30 s or 1h30m. If empty, each request's own timeout applies. With 0, a request that does not fit is rejected."
            {...bind(editor, "queue.max_wait_ms")}
          />
          {choice("Adaptive", "feedback.adaptive", SWITCH, ADAPTIVE)}
        </>
      )}
      {(isOrdinary || start.grants === "fast") && choice("Grants", "grants", GRANT_LABELS, GRANTS)}
      {offersCopies && choice("Regional copies", "regional_copies", SWITCH, COPIES)}
    </>
  );
}
