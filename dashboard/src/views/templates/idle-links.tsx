// Links to the instances that a search text could name. The server cannot list a new or evicted instance.

import { searchedStarts } from "../../live/search.ts";
import { resourceHref } from "../../router.ts";
import { isEncoded, searchedName, textOf } from "../../words/names.ts";

const SHOWN = 5;

export function IdleLinks({ prefixes, text }: { prefixes: Set<string>; text: string }) {
  const starts = searchedStarts(prefixes, text);
  const isFullName = starts[0] === searchedName(text);
  const names = starts
    .slice(0, isFullName ? 1 : SHOWN)
    .filter((name) => isEncoded(name) && !prefixes.has(name));
  if (names.length === 0) return null;
  return (
    <p class="note break">
      A new or idle instance may not be listed. Open{" "}
      {names.map((name, i) => (
        <span key={name}>
          {i > 0 && " or "}
          <a href={resourceHref(name)}>{textOf(name)}</a>
        </span>
      ))}
      .
    </p>
  );
}
