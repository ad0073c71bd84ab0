// Shows the server's review of a change: its effect, the usage that it would discard, and its warnings.

import type { Resource, ResourceStats } from "../../api/types.ts";
import type { Review } from "../../live/review.ts";
import { Words } from "../../ui/parts.tsx";
import { pieces } from "../../words/blocks.ts";
import { changeLines, definitionLines } from "../../words/change.ts";

export function Lines({ of }: { of: string[] }) {
  return (
    <ul>
      {of.map((line) => (
        <li key={line}>{line}</li>
      ))}
    </ul>
  );
}

interface Props {
  review: Review | null;
  /** The definition to compare with. Without one, the whole result is described. */
  base?: Resource;
  stats?: ResourceStats | null | undefined;
  /** The reason why there is nothing to review, if that is so. */
  idle?: string;
  level?: "h2" | "h3";
}

export function Preview({ review, base, stats, idle, level: Heading = "h3" }: Props) {
  const { result, loss, error } = review ?? {};
  const lines =
    result && (base ? changeLines(base, result, (!loss && stats) || null) : definitionLines(result));
  return (
    <div class="preview" aria-live="polite">
      <Heading>Preview</Heading>
      {loss && <p class="warn-text break">{loss}</p>}
      {!lines && <p class="muted">{idle || (error ? "This cannot be saved." : "Checking…")}</p>}
      {lines && (lines.length > 0 ? <Lines of={lines} /> : <p class="muted">No value changes.</p>)}
      {result?.warnings?.map((warning) => (
        <p key={warning} class="break">
          <strong>Warning:</strong> <Words of={pieces(warning)} />
        </p>
      ))}
    </div>
  );
}
