import { SwitchField } from "../../ui/field.tsx";

const HINTS = {
  on: "Regional resources can use this budget. Each region decides against its own copy, so together they can exceed the cap.",
  off: "Only global resources can use this as a budget.",
};

export function CopiesField({ value, onChange }: { value: boolean; onChange: (value: boolean) => void }) {
  return <SwitchField label="Regional copies" value={value} hints={HINTS} onChange={onChange} />;
}
