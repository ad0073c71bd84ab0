// The button that removes an override, which returns its name to the template.

import { useState } from "preact/hooks";
import { resourcePath } from "../../api/client.ts";
import type { Resource, ResourceStats } from "../../api/types.ts";
import { denialOf } from "../../live/key.ts";
import { write } from "../../live/outcome.ts";
import { type Review, review, useReview } from "../../live/review.ts";
import { Confirm, Dialog } from "../../ui/dialog.tsx";
import { disabledBy } from "../../ui/parts.tsx";
import { changeLines } from "../../words/change.ts";
import { ALL_FIELDS } from "../../words/inherit.ts";
import { textOf } from "../../words/names.ts";
import { Preview } from "./preview.tsx";

interface Props {
  resource: Resource;
  /** The name of the template that the resource overrides. */
  template: string;
  stats: ResourceStats | undefined;
  onDone: () => void;
}

function ReturnDialog({ resource, template, stats, onDone, onClose }: Props & { onClose: () => void }) {
  const [base] = useState(resource);
  const [later, setLater] = useState<Review | null>(null);
  const path = resourcePath(base.name);
  // A dry run of the delete would return no definition. This patch has the same result.
  const change = { path, body: { follow: [ALL_FIELDS], plan: null }, base };
  const first = useReview(change, 0);
  const shown = later ?? first;
  const linesOf = (of: Review | null) => of?.result && changeLines(base, of.result, null).join();

  // The override's version does not cover the template's values of the fields that it overrides.
  const check = async () => {
    const now = await review(change);
    if (now.isConflict)
      throw new Error(`${textOf(base.name)} was changed in the meantime. Go back, and check it.`);
    if (now.error) throw new Error(now.error);
    setLater(now);
    if (linesOf(now) !== linesOf(shown))
      throw new Error("The template was changed in the meantime. Check the preview, and try again.");
    return now.loss;
  };
  const remove = async () => {
    const message = `${textOf(base.name)} follows the template ${textOf(template)} again.`;
    await write(path, { method: "DELETE", version: base.version, message, check });
    onDone();
  };

  const title = `Return ${textOf(base.name)} to the template ${textOf(template)}?`;
  if (!shown) {
    return (
      <Dialog title={title} onClose={onClose}>
        <Preview review={null} />
      </Dialog>
    );
  }
  return (
    <Confirm title={title} action="Remove the override" onClose={onClose} run={remove}>
      <Preview review={shown} base={base} stats={stats} idle={shown.error ?? ""} />
    </Confirm>
  );
}

export function ReturnButton(props: Props) {
  const [asking, setAsking] = useState(false);
  return (
    <>
      <button
        type="button"
        class="button"
        {...disabledBy(denialOf(props.resource))}
        onClick={() => setAsking(true)}
      >
        Return to the template
      </button>
      {asking && <ReturnDialog {...props} onClose={() => setAsking(false)} />}
    </>
  );
}
