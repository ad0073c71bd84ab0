import type { Grants } from "../../api/types.ts";
import { SelectField } from "../../ui/field.tsx";
import { GRANTS } from "../../words/grants.ts";

const CHOICES = [
  { value: "committed", label: "Committed" },
  { value: "fast", label: "Fast" },
] as const;

export function GrantsField({ value, onChange }: { value: Grants; onChange: (value: Grants) => void }) {
  return (
    <SelectField label="Grants" value={value} choices={CHOICES} hint={GRANTS[value]} onChange={onChange} />
  );
}
