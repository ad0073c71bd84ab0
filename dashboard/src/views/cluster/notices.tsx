// Warnings about bounds that are nearly full, and about API keys and certificates that expire soon.

import { get } from "../../api/client.ts";
import type { Notice } from "../../api/types.ts";
import { usePolled } from "../../live/polled.ts";
import { Words } from "../../ui/parts.tsx";
import { pieces } from "../../words/blocks.ts";
import { plural } from "../../words/format.ts";

/** Notices change slowly, and the node asks every other node for them. */
const POLL_MS = 30_000;
/** Further notices are collapsed, so that they do not displace the page. */
const SHOWN = 3;

function sentence(text: string) {
  return <Words of={pieces(`${text.charAt(0).toUpperCase()}${text.slice(1)}.`)} />;
}

/** Shows nothing if the notices cannot be read, because the rest of the page does not depend on them. */
export function Notices() {
  const read = (signal: AbortSignal) => get<{ notices?: Notice[] }>("/v1/cluster/health", signal);
  const lines = (usePolled(read, [], POLL_MS).value?.notices ?? []).map(({ detail, advice }) => (
    <p key={detail}>
      <strong>{sentence(detail)}</strong> {sentence(advice)}
    </p>
  ));
  if (lines.length === 0) return null;
  return (
    <section class="notices warning" aria-label="Notices">
      {lines.slice(0, SHOWN)}
      {lines.length > SHOWN && (
        <details>
          <summary>{plural(lines.length - SHOWN, "more notice")}</summary>
          {lines.slice(SHOWN)}
        </details>
      )}
    </section>
  );
}
