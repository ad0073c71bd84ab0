import { useLayoutEffect, useState } from "preact/hooks";
import { Field } from "../../ui/field.tsx";
import { nameOf, textOf } from "../../words/names.ts";
import type { UsageFilter } from "../../words/usage-query.ts";

interface Props {
  filter: UsageFilter;
  /** Receives only the edited fields, so that default dates stay out of the URL. */
  onApply: (edits: Partial<UsageFilter>) => void;
}

export function Filters({ filter, onApply }: Props) {
  const [edits, setEdits] = useState<Partial<UsageFilter>>({});
  useLayoutEffect(() => setEdits({}), Object.values(filter));

  const bind = (key: keyof UsageFilter) => ({
    value: edits[key] ?? textOf(filter[key]),
    onInput: (value: string) => setEdits((old) => ({ ...old, [key]: value })),
  });
  const submit = (event: Event) => {
    event.preventDefault();
    // One date can change the default of the other, so both are applied as shown.
    const dates = "from" in edits || "to" in edits ? { from: filter.from, to: filter.to } : {};
    const typed = Object.entries(edits).map(([key, text]) => [key, nameOf(text.trim())]);
    onApply({ ...dates, ...Object.fromEntries(typed) });
  };

  return (
    <form class="filters" aria-label="Filters" onSubmit={submit}>
      <Field label="Resource starts with" placeholder="All resources" {...bind("prefix")} />
      <Field label="Lane" placeholder="All lanes" {...bind("lane")} />
      <Field label="From (UTC)" date {...bind("from")} />
      <Field label="To (UTC)" date {...bind("to")} />
      <button type="submit" class="button">
        Apply
      </button>
    </form>
  );
}
