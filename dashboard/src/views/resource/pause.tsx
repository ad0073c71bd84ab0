// The Pause and Resume buttons, and the dialog that asks for a duration and a reason.

import { useState } from "preact/hooks";
import { failureWords } from "../../api/client.ts";
import { pause, resume } from "../../live/actions.ts";
import { denialOf } from "../../live/key.ts";
import type { ResourceModel } from "../../live/resource.ts";
import { Confirm } from "../../ui/dialog.tsx";
import { disabledBy, Problem } from "../../ui/parts.tsx";
import { textOf } from "../../words/names.ts";
import { resumeWords } from "../../words/pace.ts";

const DURATIONS = [
  { label: "Until resumed", ms: "" },
  { label: "1 minute", ms: "60000" },
  { label: "10 minutes", ms: "600000" },
  { label: "1 hour", ms: "3600000" },
];

interface Props {
  model: ResourceModel;
  isBudget: boolean;
}

function PauseDialog({ model, isBudget, onClose }: Props & { onClose: () => void }) {
  const [forMs, setForMs] = useState("");
  const [reason, setReason] = useState("");
  const run = () => pause(model, Number(forMs) || undefined, reason.trim() || undefined);
  return (
    <Confirm
      title={`Pause ${textOf(model.name)}?`}
      action={isBudget ? "Pause the budget" : "Pause the resource"}
      onClose={onClose}
      run={run}
    >
      <p>
        {isBudget
          ? "Every resource that enforces this budget rejects its requests."
          : "Nothing is granted during a pause, and requests queue up in order."}{" "}
        Held leases are not affected.
      </p>
      <label class="field">
        <span>Duration</span>
        <select value={forMs} onChange={(event) => setForMs(event.currentTarget.value)}>
          {DURATIONS.map(({ label, ms }) => (
            <option key={ms} value={ms}>
              {label}
            </option>
          ))}
        </select>
      </label>
      <label class="field">
        <span>Reason (optional)</span>
        <input autocomplete="off" value={reason} onInput={(event) => setReason(event.currentTarget.value)} />
      </label>
    </Confirm>
  );
}

/** Ignores the second click of a double click, which would hit the button that has replaced the first one. */
const once = (action: () => void) => (event: MouseEvent) => event.detail < 2 && action();

export function PauseButton({ model, isBudget }: Props) {
  const [asking, setAsking] = useState(false);
  const [isResuming, setResuming] = useState(false);
  const [error, setError] = useState("");
  const stats = model.snapshot.value?.stats;
  const paused = stats?.paused;
  const clears = stats ? resumeWords(stats) : "";
  const denied = disabledBy(denialOf(model.name));
  const onResume = () => {
    setError("");
    setResuming(true);
    resume(model, paused)
      .catch((failure: unknown) => setError(failureWords(failure)))
      .finally(() => setResuming(false));
  };

  return (
    <>
      {error && <Problem text={error} />}
      {(paused || clears) && (
        <button
          type="button"
          class={paused ? "button primary" : "button"}
          title={clears}
          disabled={isResuming}
          {...denied}
          onClick={once(onResume)}
        >
          {paused ? "Resume" : "Reset feedback"}
        </button>
      )}
      {/* A pause that a 429 caused ends soon, so a manual one may replace it. */}
      {paused?.cause !== "manual" && (
        <button type="button" class="button" {...denied} onClick={once(() => setAsking(true))}>
          Pause
        </button>
      )}
      {asking && <PauseDialog model={model} isBudget={isBudget} onClose={() => setAsking(false)} />}
    </>
  );
}
