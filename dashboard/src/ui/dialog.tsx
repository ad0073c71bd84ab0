// Dialogs built on the native element, which traps the focus and closes on Escape.

import type { ComponentChildren } from "preact";
import { useEffect, useId, useRef, useState } from "preact/hooks";
import { failureWords } from "../api/client.ts";
import { Problem } from "./parts.tsx";

interface DialogProps {
  title: string;
  onClose: () => void;
  children: ComponentChildren;
  wide?: boolean;
}

export function Dialog({ title, onClose, children, wide }: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();

  useEffect(() => {
    const before = document.activeElement;
    element.current?.showModal();
    return () => {
      // The button that opened the dialog may have been removed with its row.
      if (before instanceof HTMLElement && before.isConnected) before.focus();
    };
  }, []);

  return (
    <dialog
      ref={element}
      class={wide ? "wide" : ""}
      aria-labelledby={id}
      onCancel={(event) => {
        event.preventDefault();
        onClose();
      }}
    >
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

interface ConfirmProps {
  title: string;
  action: string;
  onClose: () => void;
  /** Performs the action. An error is shown, and the user can retry. */
  run: () => Promise<void>;
  children: ComponentChildren;
}

/** Asks for confirmation of an irreversible action. */
export function Confirm({ title, action, onClose, run, children }: ConfirmProps) {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState("");

  const go = async () => {
    setBusy(true);
    setError("");
    try {
      await run();
      onClose();
    } catch (failure) {
      setError(failureWords(failure));
      setBusy(false);
    }
  };

  return (
    <Dialog title={title} onClose={onClose}>
      {children}
      {error && <Problem text={error} />}
      <div class="actions">
        <button type="button" class="button" onClick={onClose}>
          Back
        </button>
        <button type="button" class="button danger" disabled={busy} onClick={go}>
          {action}
        </button>
      </div>
    </Dialog>
  );
}
