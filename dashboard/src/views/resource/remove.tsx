// The button that deletes a resource.

import { useState } from "preact/hooks";
import { resourcePath } from "../../api/client.ts";
import type { Resource } from "../../api/types.ts";
import { denialOf } from "../../live/key.ts";
import { write } from "../../live/outcome.ts";
import type { LoadedRole } from "../../live/role.ts";
import { Confirm } from "../../ui/dialog.tsx";
import { disabledBy } from "../../ui/parts.tsx";
import { textOf } from "../../words/names.ts";

interface Props {
  resource: Resource;
  role: LoadedRole;
}

export function RemoveButton({ resource, role }: Props) {
  const [asking, setAsking] = useState(false);
  const { name, version } = resource;
  const denial =
    denialOf(name) || (role.restriction && `${role.restriction} Delete a budget with the command line.`);
  const onClose = () => setAsking(false);
  const remove = () =>
    write(resourcePath(name), {
      method: "DELETE",
      version,
      message: `${textOf(name)} was deleted.`,
      href: "#/",
    });

  return (
    <>
      <button type="button" class="button" {...disabledBy(denial)} onClick={() => setAsking(true)}>
        Delete
      </button>
      {asking && (
        <Confirm
          title={`Delete ${textOf(name)}?`}
          action="Delete the resource"
          onClose={onClose}
          run={remove}
        >
          <p>Its waiting requests are rejected, its held leases end, and later acquires fail.</p>
          <p class="muted">This cannot be undone. Its rows on the Usage page are kept.</p>
        </Confirm>
      )}
    </>
  );
}
