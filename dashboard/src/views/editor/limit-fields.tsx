// The limits in the editor: the fields of each, and the buttons that add one.

import type { Algorithm, Limit } from "../../api/types.ts";
import { Field, SelectField } from "../../ui/field.tsx";
import type { Choice } from "../../ui/parts.tsx";
import { withLimit } from "../../words/form.ts";
import type { LimitForm, LimitTexts } from "../../words/limit-form.ts";
import { costWords, limitWords, PERIODS } from "../../words/limits.ts";
import { isSpend } from "../../words/money.ts";
import { CAP, RATE, SLOTS } from "../../words/shapes.ts";
import { bind, type Editor } from "./binding.tsx";

const ALGORITHMS: Choice<Algorithm>[] = [
  { value: "sliding_window", label: "Sliding window" },
  { value: "token_bucket", label: "Token bucket" },
  { value: "fixed_window", label: "Calendar" },
];
const PERIOD_CHOICES = Object.keys(PERIODS).map((value) => ({ value, label: value }));
const COSTS = ["one", "load", "input", "output", "spend"];

function amountProps(texts: LimitTexts) {
  if (isSpend(texts.name.trim(), texts)) return { decimal: true, hint: "In currency, such as 2.50." };
  const hint = "In millionths. A limit named spend_per_… takes currency.";
  return { numeric: true, ...(texts.cost.trim() === "spend" && { hint }) };
}

interface RowProps {
  editor: Editor;
  /** The name that the limit started with. */
  id: string;
  row: LimitForm;
  isOrdinary: boolean;
}

function LimitRow({ editor, id, row: { texts, errors, limit }, isOrdinary }: RowProps) {
  const { edits, form, onEdits } = editor;
  const isAdded = Object.hasOwn(edits.added, id);
  // Only the whole of a renamed or added limit could be inherited.
  const marked = isAdded || texts.name !== id ? { ...editor, own: null } : editor;
  const field = (key: keyof LimitTexts) => bind(marked, `limits.${id}.${key}`, texts[key]);
  const adaptive = form.texts.get("feedback.adaptive") === "on";
  const algorithm = limit.kind === "rate" ? texts.algorithm : null;
  const name = texts.name.trim();
  // The resources that charge a budget depend on the costs of its limits.
  const isFree = isOrdinary || isAdded;
  return (
    <fieldset class="limit-edit">
      <legend>
        <code>{name || id}</code>{" "}
        {!Object.values(errors).some(Boolean) && (
          <span class="muted">
            {limitWords(name, limit, adaptive)}, {costWords(name, limit)}
          </span>
        )}
      </legend>
      <Field
        label={algorithm ? "Quota" : "At once"}
        placeholder={algorithm && adaptive ? "the provider's" : ""}
        {...amountProps(texts)}
        {...field("quota")}
      />
      {algorithm === "fixed_window" && (
        <>
          <SelectField label="Period" choices={PERIOD_CHOICES} {...field("period")} />
          <Field
            label="Time zone"
            placeholder="UTC"
            suggestions={Intl.supportedValuesOf("timeZone")}
            {...field("time_zone")}
          />
        </>
      )}
      {algorithm && algorithm !== "fixed_window" && (
        <Field label="Window" placeholder="1 min" {...field("window_ms")} />
      )}
      {algorithm === "token_bucket" && (
        <Field label="Burst" placeholder="same as the quota" {...amountProps(texts)} {...field("burst")} />
      )}
      {isFree && <Field label="Cost" suggestions={COSTS} {...field("cost")} />}
      {isFree && algorithm && (
        <SelectField<string> label="Algorithm" choices={ALGORITHMS} {...field("algorithm")} />
      )}
      <Field label="Limit name" {...field("name")} origin={null} />
      <button
        type="button"
        class="button small quiet remove"
        onClick={() => onEdits({ ...edits, removed: [...edits.removed, id] })}
      >
        Remove<span class="sr"> the limit {name}</span>
      </button>
    </fieldset>
  );
}

interface Props {
  editor: Editor;
  /** False for a budget, and for a resource that could be one. */
  isOrdinary: boolean;
  /** Further limits to offer, by name. */
  more?: Record<string, Limit> | undefined;
}

export function LimitFields({ editor, isOrdinary, more = {} }: Props) {
  const { start, edits, form, onEdits } = editor;
  const offers: [label: string, name: string, limit: Limit][] = [
    ["Add a rate limit", "rate", RATE],
    isOrdinary ? ["Add a concurrency limit", "slots", SLOTS] : capOffer(form.limits.has("spend_per_month")),
  ];
  for (const [name, limit] of Object.entries(more))
    if (!form.limits.has(name)) offers.push([`Add ${name}`, name, limit]);
  const error = form.errors.get("limits");
  return (
    <>
      {[...form.limits].map(([id, row]) => (
        <LimitRow key={id} editor={editor} id={id} row={row} isOrdinary={isOrdinary} />
      ))}
      {error && <p class="field-error">{error}</p>}
      <div class="add-limit">
        {offers.map(([label, name, limit]) => (
          <button
            key={label}
            type="button"
            class="button small"
            onClick={() => onEdits(withLimit(start, edits, name, limit))}
          >
            {label}
          </button>
        ))}
      </div>
    </>
  );
}

function capOffer(hasMonthly: boolean): [string, string, Limit] {
  const period = hasMonthly ? "day" : "month";
  return ["Add a cap on spend", `spend_per_${period}`, { ...CAP, period }];
}
