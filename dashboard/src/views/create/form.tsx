import { cluster } from "../../live/cluster.ts";
import { Field, SelectField } from "../../ui/field.tsx";
import { Problem } from "../../ui/parts.tsx";
import { canHaveCopies } from "../../words/copies.ts";
import { nameOf } from "../../words/names.ts";
import { ownRegion } from "../../words/regions.ts";
import { adaptiveOf, type Draft, make, SHAPES, type Shape } from "../../words/shapes.ts";
import { AdaptiveField } from "../resource/adaptive-field.tsx";
import { CopiesField } from "../resource/copies-field.tsx";
import { GrantsField } from "../resource/grants-field.tsx";

interface Props {
  shape: Shape;
  draft: Draft;
  errors: Record<string, string>;
  /** The reason why the last attempt failed. */
  error: string;
  busy: boolean;
  onShape: (shape: Shape) => void;
  onDraft: (draft: Draft) => void;
  onSubmit: (event: Event) => void;
}

function Placement({ draft, onDraft }: Pick<Props, "draft" | "onDraft">) {
  const view = cluster.value;
  const regions = Object.keys(view?.regions ?? {});
  if (!view || regions.length < 2) return null;
  const choices = [...regions, "global"].map((value) => ({
    value,
    label: value === ownRegion(view) ? `${value} (this node's region)` : value,
  }));
  return (
    <SelectField
      label="Placement"
      value={draft.placement}
      choices={choices}
      hint="Choose the region of the workers. A global resource is shared by all regions, and slower. The placement cannot be changed later."
      onChange={(placement) => onDraft({ ...draft, placement })}
    />
  );
}

export function CreateForm({ shape, draft, errors, error, busy, onShape, onDraft, onSubmit }: Props) {
  const adaptive = adaptiveOf(shape, draft);
  const name = nameOf(draft.name);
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
        hint={name === draft.name ? "The name that workers acquire." : `Workers acquire it as ${name}`}
        error={errors.name}
        onInput={(name) => onDraft({ ...draft, name })}
      />
      <div class="field-row">
        {shape.fields.map((field) => (
          <Field
            key={field.key}
            label={field.label}
            value={draft.values[field.key] ?? field.value}
            hint={field.hint}
            error={errors[field.key]}
            numeric={!field.isDuration}
            onInput={(value) => onDraft({ ...draft, values: { ...draft.values, [field.key]: value } })}
          />
        ))}
      </div>
      {shape.settings && adaptive && (
        <p class="note">
          If you do not know the quotas, leave them all empty: the resource learns them from the provider.
        </p>
      )}
      {adaptive !== null && (
        <AdaptiveField value={adaptive} onChange={(adaptive) => onDraft({ ...draft, adaptive })} />
      )}
      <Field
        label="Maximum wait in the queue"
        value={draft.maxWait}
        hint="Such as 30 s or 1h30m. With 0, a request that does not fit is rejected."
        error={errors.maxWait}
        onInput={(maxWait) => onDraft({ ...draft, maxWait })}
      />
      <Placement draft={draft} onDraft={onDraft} />
      <GrantsField value={draft.grants ?? "committed"} onChange={(grants) => onDraft({ ...draft, grants })} />
      {canHaveCopies(make(shape, draft).body) && (
        <CopiesField value={draft.copies ?? false} onChange={(copies) => onDraft({ ...draft, copies })} />
      )}
      {error && <Problem text={error} />}
      <div class="actions">
        <button type="submit" class="button primary" disabled={busy}>
          Create
        </button>
      </div>
    </form>
  );
}
