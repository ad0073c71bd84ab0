// Asks before a write discards usage. It opens above the dialog that sent the write.

import { useEffect } from "preact/hooks";
import { discardPrompt } from "../live/outcome.ts";
import { Confirm } from "./dialog.tsx";

function decline(): void {
  discardPrompt.peek()?.answer(false);
}

/** Opening another page declines. */
export function DiscardDialog({ page }: { page: string }) {
  useEffect(decline, [page]);

  const prompt = discardPrompt.value;
  if (!prompt) return null;
  return (
    <Confirm
      title="Discard usage?"
      action="Discard the usage"
      onClose={decline}
      run={async () => prompt.answer(true)}
    >
      <p class="break">{prompt.detail}</p>
      <p class="muted">This cannot be undone.</p>
    </Confirm>
  );
}
