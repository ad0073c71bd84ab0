import { SwitchField } from "../../ui/field.tsx";

const HINTS = {
  on: "Rate limits follow the provider's headers and 429s, and never exceed their quotas.",
  off: "Rate limits stay at their quotas. A 429 only pauses the resource.",
};

export function AdaptiveField({ value, onChange }: { value: boolean; onChange: (value: boolean) => void }) {
  return <SwitchField label="Adaptive" value={value} hints={HINTS} onChange={onChange} />;
}
