// Warnings about overloads, bounds that are nearly full, and API keys and certificates that expire soon.

import type { Notice } from "../../api/types.ts";
import { Words } from "../../ui/parts.tsx";
import { pieces } from "../../words/blocks.ts";
import { plural } from "../../words/format.ts";

/** Further notices are collapsed, so that they do not displace the page. */
const SHOWN = 3;

function sentence(text: string) {
  return <Words of={pieces(`${text.charAt(0).toUpperCase()}${text.slice(1)}.`)} />;
}

export function Notices({ notices }: { notices: Notice[] }) {
  const lines = notices.map(({ detail, advice }) => (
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
