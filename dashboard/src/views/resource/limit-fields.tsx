// The fields of one limit in "Change limits".

import type { Algorithm, Limit, Period } from "../../api/types.ts";
import { Field, SelectField } from "../../ui/field.tsx";
import type { Choice } from "../../ui/parts.tsx";
import type { DraftErrors, LimitDraft } from "../../words/change.ts";
import { limitWords, PERIODS } from "../../words/limits.ts";
import { isSpend } from "../../words/money.ts";

const ALGORITHMS: Choice<Algorithm>[] = [
  { value: "sliding_window", label: "Sliding window" },
  { value: "token_bucket", label: "Token bucket" },
  { value: "fixed_window", label: "Calendar" },
];
const PERIOD_CHOICES = (Object.keys(PERIODS) as Period[]).map((value) => ({ value, label: value }));
const COSTS = ["one", "load", "input", "output", "spend"];

interface Props {
  name: string;
  limit: Limit;
  /** Hides the cost and the algorithm, which the resources of a budget depend on. */
  isBudget: boolean;
  adaptive: boolean;
  draft: LimitDraft;
  errors: DraftErrors | undefined;
  onEdit: (edit: Partial<LimitDraft>) => void;
}

export function LimitFields({ name, limit, isBudget, adaptive, draft, errors, onEdit }: Props) {
  const bind = (key: keyof LimitDraft) => ({
    value: draft[key],
    error: errors?.[key],
    onInput: (value: string) => onEdit({ [key]: value }),
  });
  const amount = isSpend(name, draft)
    ? { decimal: true, hint: "In currency, such as 2.50." }
    : { numeric: true };
  const algorithm = limit.kind === "rate" ? draft.algorithm : null;
  return (
    <fieldset class="limit-edit">
      <legend>
        <code>{name}</code> <span class="muted">{limitWords(name, limit, adaptive)}</span>
      </legend>
      <Field
        label={algorithm ? "Quota" : "At once"}
        placeholder={algorithm && adaptive ? "the provider's" : ""}
        {...amount}
        {...bind("quota")}
      />
      {algorithm === "fixed_window" && (
        <>
          <SelectField
            label="Period"
            value={draft.period}
            choices={PERIOD_CHOICES}
            onChange={(period) => onEdit({ period })}
          />
          <Field
            label="Time zone"
            wide
            placeholder="UTC"
            suggestions={Intl.supportedValuesOf("timeZone")}
            {...bind("timeZone")}
          />
        </>
      )}
      {algorithm && algorithm !== "fixed_window" && (
        <Field label="Window" placeholder="1 min" {...bind("window")} />
      )}
      {algorithm === "token_bucket" && (
        <Field label="Burst" placeholder="same as the quota" {...amount} {...bind("burst")} />
      )}
      {!isBudget && <Field label="Cost" suggestions={COSTS} {...bind("cost")} />}
      {algorithm && !isBudget && (
        <SelectField
          label="Algorithm"
          value={algorithm}
          choices={ALGORITHMS}
          onChange={(chosen) => onEdit({ algorithm: chosen })}
        />
      )}
    </fieldset>
  );
}
