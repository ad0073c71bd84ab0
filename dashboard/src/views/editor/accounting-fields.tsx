// The prices, budgets and usage retention in the editor.

import { useState } from "preact/hooks";
import { Field } from "../../ui/field.tsx";
import { PRICES, under, withText } from "../../words/form.ts";
import { bind, type Editor } from "./binding.tsx";

const DIMENSIONS = ["load", "cache_write", "searches", "seconds", "characters"];

function AddPrice({ editor: { edits, form, onEdits } }: { editor: Editor }) {
  const [typed, setTyped] = useState("");
  const path = `prices.${typed.trim()}`;
  const isNew = typed.trim() !== "" && !form.texts.has(path);
  const add = (event: Event) => {
    event.preventDefault();
    if (!isNew) return;
    onEdits(withText(edits, path, ""));
    setTyped("");
  };
  return (
    // biome-ignore lint/a11y/noStaticElementInteractions: Enter in the field would otherwise submit the form.
    <div class="add-price wide" onKeyDown={(event) => event.key === "Enter" && add(event)}>
      <Field label="Another dimension" value={typed} suggestions={DIMENSIONS} onInput={setTyped} />
      <button type="button" class="button" disabled={!isNew} onClick={add}>
        Add a price
      </button>
    </div>
  );
}

export function AccountingFields({ editor }: { editor: Editor }) {
  return (
    <>
      <fieldset class="limit-edit pairs">
        <legend>
          Prices <span class="muted">in currency, per million units</span>
        </legend>
        {under(editor.form.texts, "prices").map(([key]) => (
          <Field
            key={key}
            label={PRICES.get(key) ?? `Price of ${key}`}
            hint={key === "one" ? "15000 is 0.015 for each request." : ""}
            decimal
            {...bind(editor, `prices.${key}`)}
          />
        ))}
        <AddPrice editor={editor} />
      </fieldset>
      <fieldset class="limit-edit pairs">
        <legend>Budgets and usage</legend>
        <Field
          label="Budgets to charge"
          hint="With tenant:{lane}, a request in the lane acme is charged to tenant:acme. Separate several with commas."
          wide
          {...bind(editor, "budgets")}
        />
        <Field label="Shadow budgets" hint="Charged, but not enforced." {...bind(editor, "shadow_budgets")} />
        <Field
          label="Days of daily usage"
          hint="If empty, 35 with prices or budgets. 0 records none."
          numeric
          {...bind(editor, "usage_days")}
        />
      </fieldset>
    </>
  );
}
