// Links to the instances that a search text could name. The server cannot list a new or evicted instance.

import { resourceHref } from "../../router.ts";
import { rangesToList } from "../../words/budgets.ts";
import { isEncoded, searchedName, textOf } from "../../words/names.ts";

const SHOWN = 5;

/** Returns the starts of the names that a search text can mean: `acme` and `tenant:` give `tenant:acme`. */
export function searchedStarts(prefixes: Set<string>, text: string): string[] {
  const name = searchedName(text);
  const starts = [...prefixes]
    .flatMap((start) => rangesToList([{ start, isPrefix: true }], name))
    .map(({ start }) => start)
    // A full name is found with any number of templates.
    .sort((a, b) => Number(b === name) - Number(a === name));
  return [...new Set(starts)];
}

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
