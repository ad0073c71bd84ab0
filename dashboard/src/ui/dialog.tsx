// Dialogs built on the native element, which traps the focus and closes on Escape.

import type { ComponentChildren } from "preact";
import { useEffect, useId, useRef, useState } from "preact/hooks";
import { failureWords } from "../api/client.ts";
import { discardPrompt } from "../live/outcome.ts";
import { Problem } from "./parts.tsx";

interface DialogProps {
  title: string;
  onClose: () => void;
  children: ComponentChildren;
  wide?: boolean;
  /** True while a request is on its way. The dialog then stays open, because the request cannot be recalled. */
  busy?: boolean;
}

export function Dialog({ title, onClose, children, wide, busy = false }: DialogProps) {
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
        if (!busy) onClose();
      }}
      // A browser closes the element on a repeated Escape, whatever the handler above does.
      onClose={({ currentTarget }) => currentTarget.isConnected && currentTarget.showModal()}
    >
      <h2 id={id}>{title}</h2>
      <fieldset class="dialog-body" disabled={busy}>
        {children}
      </fieldset>
      {busy && !discardPrompt.value && (
        <p class="sending muted" role="status">
          Sending… This can no longer be cancelled.
        </p>
      )}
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

  const submit = async (event: Event) => {
    event.preventDefault();
    if (busy) return;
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
    <Dialog title={title} onClose={onClose} busy={busy}>
      <form onSubmit={submit}>
        {children}
        {error && <Problem text={error} />}
        <div class="actions">
          <button type="button" class="button" onClick={onClose}>
            Back
          </button>
          <button type="submit" class="button danger">
            {action}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
