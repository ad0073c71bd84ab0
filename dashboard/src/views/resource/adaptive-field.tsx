import { SelectField } from "../../ui/field.tsx";

const CHOICES = [
  { value: "on", label: "On" },
  { value: "off", label: "Off" },
] as const;

const HINTS = {
  on: "Rate limits follow the provider's headers and 429s, and never exceed their quotas.",
  off: "Rate limits stay at their quotas. A 429 only pauses the resource.",
};

export function AdaptiveField({ value, onChange }: { value: boolean; onChange: (value: boolean) => void }) {
  const chosen = value ? "on" : "off";
  return (
    <SelectField
      label="Adaptive"
      value={chosen}
      choices={CHOICES}
      hint={HINTS[chosen]}
      onChange={(next) => onChange(next === "on")}
    />
  );
}
