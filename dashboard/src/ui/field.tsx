// Labeled form fields. The hint or error describes the control, and is not part of its name.

import type { ComponentChildren } from "preact";
import { useId } from "preact/hooks";
import type { Choice } from "./parts.tsx";

interface FieldProps {
  label: string;
  value: string;
  hint?: string;
  error?: string | undefined;
  numeric?: boolean;
  /** Allows a decimal point in a numeric field. */
  decimal?: boolean;
  date?: boolean;
  /** Takes two columns of a grid. */
  wide?: boolean;
  placeholder?: string;
  /** Values to offer while typing. */
  suggestions?: readonly string[];
  /** Says where the value comes from. */
  origin?: ComponentChildren;
  onInput: (value: string) => void;
}

interface FrameProps {
  id: string;
  label: string;
  wide?: boolean | undefined;
  children: ComponentChildren;
}

function Frame({ id, label, wide, children }: FrameProps) {
  return (
    <div class={wide ? "field wide" : "field"}>
      <label for={id}>{label}</label>
      {children}
    </div>
  );
}

export function Field({
  label,
  value,
  hint,
  error,
  numeric,
  decimal,
  date,
  wide,
  placeholder,
  suggestions,
  origin,
  onInput,
}: FieldProps) {
  const id = useId();
  const note = error ?? hint;
  return (
    <Frame id={id} label={label} wide={wide}>
      <input
        id={id}
        {...(date ? { type: "date" } : { type: "text" })}
        inputMode={decimal ? "decimal" : numeric ? "numeric" : "text"}
        autocomplete="off"
        spellcheck={false}
        aria-invalid={error ? "true" : undefined}
        aria-describedby={note ? `${id}-note` : undefined}
        {...(suggestions ? { list: `${id}-list` } : {})}
        value={value}
        placeholder={placeholder ?? ""}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
      {suggestions && (
        <datalist id={`${id}-list`}>
          {suggestions.map((each) => (
            <option key={each} value={each} />
          ))}
        </datalist>
      )}
      {origin}
      {note && (
        <span id={`${id}-note`} class={error ? "field-error" : "hint"}>
          {note}
        </span>
      )}
    </Frame>
  );
}

interface SelectProps<T extends string> {
  label: string;
  value: T;
  choices: readonly Choice<T>[];
  hint?: string;
  origin?: ComponentChildren;
  onChange: (value: T) => void;
}

export function SelectField<T extends string>({
  label,
  value,
  choices,
  hint,
  origin,
  onChange,
}: SelectProps<T>) {
  const id = useId();
  return (
    <Frame id={id} label={label}>
      <select
        id={id}
        aria-describedby={hint ? `${id}-note` : undefined}
        value={value as string}
        onChange={(event) => onChange(event.currentTarget.value as T)}
      >
        {choices.map((choice) => (
          <option key={choice.value} value={choice.value}>
            {choice.label}
          </option>
        ))}
      </select>
      {origin}
      {hint && (
        <span id={`${id}-note`} class="hint">
          {hint}
        </span>
      )}
    </Frame>
  );
}
