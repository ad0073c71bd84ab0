// The result of the last write. It stays in view, because the write's button may be far down the page.

import { useEffect } from "preact/hooks";
import { outcome, writesLeftBehind } from "../live/outcome.ts";
import { pieces } from "../words/blocks.ts";
import { Words } from "./parts.tsx";

function dismiss(): void {
  outcome.value = null;
}

export function Outcome({ page }: { page: string }) {
  useEffect(() => {
    if (outcome.peek()?.page !== page) dismiss();
  }, [page]);

  const shown = outcome.value;
  if (shown?.page !== page) {
    return writesLeftBehind.value === 0 ? null : (
      <div class="done warning" role="status">
        Your change is still on its way. Leaving its page has not cancelled it.
      </div>
    );
  }
  const warns = shown.warnings.length > 0;
  return (
    <div class={warns ? "done warning" : "done"}>
      <div role={warns ? "alert" : "status"}>
        <p>{shown.message}</p>
        {shown.warnings.map((warning) => (
          <p key={warning}>
            <strong>Warning:</strong> <Words of={pieces(warning)} />
          </p>
        ))}
      </div>
      <button type="button" class="button small quiet" onClick={dismiss}>
        Dismiss
      </button>
    </div>
  );
}
