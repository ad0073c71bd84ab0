// The plan of a resource, and the own fields that have no field in the editor.

import type { Resource } from "../../api/types.ts";
import { useTemplates } from "../../live/templates.ts";
import { SelectField } from "../../ui/field.tsx";
import { ALL_FIELDS, templateAbove, withInherited } from "../../words/inherit.ts";
import { textOf } from "../../words/names.ts";
import { isPlan, isTemplate } from "../../words/role.ts";
import { bind, type Editor, InheritButton } from "./binding.tsx";

export function PlanField({ editor, base }: { editor: Editor; base: Resource }) {
  const { value: templates, error } = useTemplates();
  const plans = (templates ?? []).filter((each) => isPlan(each) && each.placement === base.placement);
  const names = [...new Set([...plans.map(({ name }) => name), ...(base.plan ? [base.plan] : [])])];
  if (isTemplate(base)) return null;
  if (names.length === 0) return error ? <p class="muted">The plans could not be read. {error}</p> : null;
  return (
    <SelectField
      label="Plan"
      choices={[{ value: "", label: "None" }, ...names.map((value) => ({ value, label: textOf(value) }))]}
      hint="A new plan replaces the limits, also those that are set here."
      {...bind({ ...editor, own: null }, "plan", editor.edits.texts.get("plan") ?? base.plan ?? "")}
    />
  );
}

export function Inheritance({ editor, start }: { editor: Editor; start: Resource }) {
  const { own, edits, form, onEdits } = editor;
  if (!own || own.length === 0) return null;
  const fields = [...form.texts.keys(), ...[...form.limits.keys()].map((key) => `limits.${key}`)];
  const others = own.filter((path) => !fields.some((field) => `${path}.`.startsWith(`${field}.`)));
  const above = templateAbove(start);
  const parents = [start.plan && `the plan ${textOf(start.plan)}`, above && `the template ${textOf(above)}`];
  return (
    <div class="inheritance break">
      <p class="muted">Inherited fields follow {parents.filter(Boolean).join(", then ")}.</p>
      {others.length > 0 && (
        <p class="origin own">
          Also set here:{" "}
          {others.map((path) => (
            <span key={path}>
              <code>{path}</code> <InheritButton editor={editor} path={path} />{" "}
            </span>
          ))}
        </p>
      )}
      <button
        type="button"
        class="button small"
        onClick={() => onEdits(withInherited(edits, own, ALL_FIELDS))}
      >
        Inherit all fields
      </button>
    </div>
  );
}
