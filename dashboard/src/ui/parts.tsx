// Shared components.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { Sentence } from "../words/blocks.ts";
import { percent } from "../words/format.ts";

interface MeterProps {
  ratio: number | null;
  /** A further share, drawn in a lighter color after `ratio`. */
  extra?: number;
  label?: string;
  /** The column's label, shown when the table's headers are hidden. */
  name?: string;
  role?: "cell";
  /** Keeps the bar's color when it is nearly full, for a ratio that is no warning. */
  neutral?: boolean;
}

/** A utilization as text, with a bar below it that the style sheet draws. */
export function Meter({ ratio, extra = 0, label, name, role, neutral }: MeterProps) {
  const share = Math.max(0, Math.min(1, ratio ?? 0));
  return (
    <span
      role={role}
      class={`meter ${share >= 0.8 && !neutral ? "high" : ""}`}
      data-name={name}
      style={{ "--share": share, "--extra": extra }}
    >
      {label !== undefined && <span class="meter-name">{label}</span>}
      {percent(ratio)}
    </span>
  );
}

/** A numeric table cell. On a narrow screen, which hides the column heads, it shows its label. */
export function Figure({ label, text, warm }: { label: string; text: string; warm?: boolean }) {
  return (
    <td class={warm ? "right num warm" : "right num"} data-label={label}>
      {text}
    </td>
  );
}

export function Words({ of }: { of: Sentence }) {
  return <>{of.map((piece, i) => (typeof piece === "string" ? piece : <code key={i}>{piece.code}</code>))}</>;
}

/** Returns the attributes that disable a button for a reason. Without a reason, there are none. */
export function disabledBy(reason: string): { disabled?: true; title?: string } {
  return reason ? { disabled: true, title: reason } : {};
}

export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <p class="empty-title">{title}</p>
      {children}
    </div>
  );
}

export function Problem({ text, retry }: { text: string; retry?: () => void }) {
  return (
    <div class="problem" role="alert">
      <span>{text}</span>
      {retry && (
        <button type="button" class="button small" onClick={retry}>
          Try again
        </button>
      )}
    </div>
  );
}

async function copyText(text: string): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    return false; // The clipboard API needs HTTPS or localhost.
  }
}

/** A code snippet, with a copy button if the browser supports it. */
export function Code({ text, label }: { text: string; label: string }) {
  const [said, say] = useState("");
  useEffect(() => {
    const timer = setTimeout(() => say(""), 2_000);
    return () => clearTimeout(timer);
  }, [said]);

  const copy = async () => say((await copyText(text)) ? "Copied" : "Select and copy");
  return (
    <figure class="code">
      <figcaption>
        <span>{label}</span>
        <button type="button" class="button small quiet" onClick={copy} aria-label={`Copy ${label}`}>
          <span aria-live="polite">{said || "Copy"}</span>
        </button>
      </figcaption>
      <pre tabIndex={0}>{text}</pre>
    </figure>
  );
}

export interface Choice<T extends string> {
  value: T;
  label: string;
}

interface SegmentsProps<T extends string> {
  name: string;
  label: string;
  /** Null selects nothing. */
  value: T | null;
  choices: readonly Choice<T>[];
  onChange: (value: T) => void;
}

/** A segmented control, built from radio buttons. */
export function Segments<T extends string>({ name, label, value, choices, onChange }: SegmentsProps<T>) {
  return (
    <fieldset class="segments">
      <legend class="sr">{label}</legend>
      {choices.map((choice) => (
        <label key={choice.value} class={choice.value === value ? "on" : ""}>
          <input
            type="radio"
            name={name}
            value={choice.value}
            checked={choice.value === value}
            onChange={() => onChange(choice.value)}
          />
          {choice.label}
        </label>
      ))}
    </fieldset>
  );
}
