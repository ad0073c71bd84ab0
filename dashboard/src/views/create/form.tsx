import type { Period } from "../../api/types.ts";
import { cluster } from "../../live/cluster.ts";
import { Field, SelectField } from "../../ui/field.tsx";
import { disabledBy, Problem } from "../../ui/parts.tsx";
import { canHaveCopies } from "../../words/copies.ts";
import { PERIODS } from "../../words/limits.ts";
import { ownRegion } from "../../words/regions.ts";
import {
  adaptiveOf,
  type Draft,
  make,
  patternOf,
  priceFields,
  SHAPES,
  type Shape,
} from "../../words/shapes.ts";
import { AdaptiveField } from "../resource/adaptive-field.tsx";
import { CopiesField } from "../resource/copies-field.tsx";
import { GrantsField } from "../resource/grants-field.tsx";

interface Props {
  shape: Shape;
  draft: Draft;
  errors: Record<string, string>;
  /** The reason why the last attempt failed. */
  error: string;
  /** The reason why the API key may not create this. */
  denial: string;
  busy: boolean;
  onShape: (shape: Shape) => void;
  onDraft: (draft: Draft) => void;
  onSubmit: (event: Event) => void;
}

type PartProps = Pick<Props, "shape" | "draft" | "errors" | "onDraft">;

const PERIOD_CHOICES = (Object.keys(PERIODS) as Period[]).map((value) => ({ value, label: value }));

function nameHint(text: string): string {
  const name = patternOf(text);
  if (name.endsWith("*")) return "This creates a template: each matching name gets its own limits.";
  if (name !== text) return `Workers acquire it as ${name}`;
  return "The name that workers acquire. End it with * to create a template, such as tenant:* or openai/*.";
}

function Accounting({ shape, draft, errors, onDraft }: PartProps) {
  return (
    <fieldset class="limit-edit accounting-edit">
      <legend>
        Prices and budget <span class="muted">optional</span>
      </legend>
      {priceFields(shape).map(([key, label]) => (
        <Field
          key={key}
          label={label}
          value={draft.prices?.[key] ?? ""}
          hint={key === "one" ? "In currency: 15000 is 0.015 for each request." : "Per million tokens."}
          error={errors[`price.${key}`]}
          decimal
          onInput={(text) => onDraft({ ...draft, prices: { ...draft.prices, [key]: text } })}
        />
      ))}
      <Field
        label="Budget to charge"
        value={draft.budget ?? ""}
        hint="With tenant:{lane}, a request in the lane acme is charged to tenant:acme. Create the budget first."
        error={errors.budget}
        wide
        onInput={(budget) => onDraft({ ...draft, budget })}
      />
    </fieldset>
  );
}

function Placement({ shape, draft, onDraft }: Omit<PartProps, "errors">) {
  const view = cluster.value;
  const regions = Object.keys(view?.regions ?? {});
  // A budget must be global from the start, if a later region is to share it.
  if (!view || (regions.length < 2 && !shape.isBudget)) return null;
  const advice = shape.isBudget
    ? "Choose global if several regions will ever share the cap."
    : "Choose the region of the workers. A global resource is shared by all regions, and slower.";
  const choices = [...regions, "global"].map((value) => ({
    value,
    label: value === ownRegion(view) ? `${value} (this node's region)` : value,
  }));
  return (
    <SelectField
      label="Placement"
      value={draft.placement || ownRegion(view)}
      choices={choices}
      hint={`${advice} The placement cannot be changed later.`}
      onChange={(placement) => onDraft({ ...draft, placement })}
    />
  );
}

export function CreateForm({ shape, draft, errors, error, denial, busy, onShape, onDraft, onSubmit }: Props) {
  const adaptive = adaptiveOf(shape, draft);
  const { name, body } = make(shape, draft);
  return (
    <form class="card list" onSubmit={onSubmit} noValidate>
      <fieldset class="shapes">
        <legend>Type</legend>
        {SHAPES.map((choice) => (
          <label key={choice.id} class={`shape ${choice === shape ? "on" : ""}`}>
            <input type="radio" name="shape" checked={choice === shape} onChange={() => onShape(choice)} />
            <span class="shape-title">{choice.title}</span>
            <span class="shape-text">{choice.text}</span>
          </label>
        ))}
      </fieldset>
      <Field
        label="Name"
        value={draft.name}
        placeholder={shape.name}
        hint={nameHint(draft.name)}
        error={errors.name}
        onInput={(name) => onDraft({ ...draft, name })}
      />
      {body.match && (
        <Field
          label="Template name"
          value={draft.template ?? ""}
          placeholder={name}
          hint="The name in the list of templates."
          error={errors.template}
          onInput={(template) => onDraft({ ...draft, template })}
        />
      )}
      <div class="field-row">
        {shape.fields.map((field) => (
          <Field
            key={field.key}
            label={field.label}
            value={draft.values[field.key] ?? field.value}
            hint={field.hint}
            error={errors[field.key]}
            numeric={!field.isDuration}
            decimal={field.isMoney === true}
            onInput={(value) => onDraft({ ...draft, values: { ...draft.values, [field.key]: value } })}
          />
        ))}
        {shape.isBudget && (
          <SelectField
            label="Period"
            value={draft.period ?? "month"}
            choices={PERIOD_CHOICES}
            hint={`Resets ${PERIODS[draft.period ?? "month"]} (UTC).`}
            onChange={(period) => onDraft({ ...draft, period })}
          />
        )}
      </div>
      {shape.settings && adaptive && (
        <p class="note">
          If you do not know the quotas, leave them all empty: the resource learns them from the provider.
        </p>
      )}
      {adaptive !== null && (
        <AdaptiveField value={adaptive} onChange={(adaptive) => onDraft({ ...draft, adaptive })} />
      )}
      {!shape.isBudget && (
        <>
          <Accounting shape={shape} draft={draft} errors={errors} onDraft={onDraft} />
          <Field
            label="Maximum wait in the queue"
            value={draft.maxWait}
            hint="Such as 30 s or 1h30m. If empty, each request's own timeout applies. With 0, a request that does not fit is rejected."
            error={errors.maxWait}
            onInput={(maxWait) => onDraft({ ...draft, maxWait })}
          />
          <GrantsField
            value={draft.grants ?? "committed"}
            onChange={(grants) => onDraft({ ...draft, grants })}
          />
        </>
      )}
      <Placement shape={shape} draft={draft} onDraft={onDraft} />
      {canHaveCopies(body) && (
        <CopiesField
          value={body.regional_copies ?? false}
          onChange={(copies) => onDraft({ ...draft, copies })}
        />
      )}
      {error && <Problem text={error} />}
      {denial && <p class="denial why break">{denial}</p>}
      <div class="actions">
        <button type="submit" class="button primary" disabled={busy} {...disabledBy(denial)}>
          Create
        </button>
      </div>
    </form>
  );
}
