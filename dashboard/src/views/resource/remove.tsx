// The button that deletes a resource.

import { useState } from "preact/hooks";
import { ApiError, resourcePath } from "../../api/client.ts";
import type { Resource, ResourceStats } from "../../api/types.ts";
import { denialOf } from "../../live/key.ts";
import { write } from "../../live/outcome.ts";
import type { LoadedRole } from "../../live/role.ts";
import { Confirm } from "../../ui/dialog.tsx";
import { disabledBy } from "../../ui/parts.tsx";
import { plural } from "../../words/format.ts";
import { unitsOf } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";

interface Props {
  resource: Resource;
  stats: ResourceStats | undefined;
  role: LoadedRole;
}

/** Describes what the deletion would end now. */
function lossesOf({ limits }: Resource, stats: ResourceStats): string[] {
  const usage = Object.entries(limits).map(([name, limit]) => {
    const used = limit.kind === "rate" && stats.limits[name]?.used;
    return used && `The usage of ${name} will be discarded: ${unitsOf(name, limit)(used)}.`;
  });
  return [
    stats.queue_depth && `${plural(stats.queue_depth, "waiting request")} will be rejected.`,
    stats.held && `${plural(stats.held, "held lease")} will end, but the work may continue.`,
    ...usage,
  ].filter((loss) => typeof loss === "string");
}

function RemoveDialog({ resource, stats, onClose }: Omit<Props, "role"> & { onClose: () => void }) {
  // A change that arrives while the dialog is open must not be deleted unseen.
  const [{ name, version }] = useState(resource);
  const losses = stats && lossesOf(resource, stats);
  const remove = () =>
    write(resourcePath(name), {
      method: "DELETE",
      version,
      message: `${textOf(name)} was deleted.`,
      href: "#/",
    }).catch((failure: unknown) => {
      if (!(failure instanceof ApiError && failure.status === 412)) throw failure;
      throw new Error("It was changed in the meantime, and was not deleted. Go back and check it.");
    });

  return (
    <Confirm title={`Delete ${textOf(name)}?`} action="Delete the resource" onClose={onClose} run={remove}>
      {!losses && <p>Its waiting requests are rejected, and its held leases end.</p>}
      {losses?.length === 0 && <p>It has no waiting requests, held leases or current usage.</p>}
      {losses?.map((loss) => (
        <p key={loss}>{loss}</p>
      ))}
      <p class="muted">
        Later acquires fail. This cannot be undone, but its rows on the Usage page are kept.
      </p>
    </Confirm>
  );
}

export function RemoveButton({ resource, stats, role }: Props) {
  const [asking, setAsking] = useState(false);
  const denial =
    denialOf(resource.name) ||
    (role.restriction && `${role.restriction} Delete a budget with the command line.`);
  return (
    <>
      <button type="button" class="button" {...disabledBy(denial)} onClick={() => setAsking(true)}>
        Delete
      </button>
      {asking && <RemoveDialog resource={resource} stats={stats} onClose={() => setAsking(false)} />}
    </>
  );
}
