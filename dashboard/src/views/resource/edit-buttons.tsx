// The buttons that change the definition of a resource or a template.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { ResourceStats } from "../../api/types.ts";
import { denialOf } from "../../live/key.ts";
import type { LoadedRole } from "../../live/role.ts";
import { disabledBy } from "../../ui/parts.tsx";
import { EditDialog } from "../editor/edit-dialog.tsx";
import type { EditProps } from "../editor/patch-dialog.tsx";
import { EditLane } from "./edit-lane.tsx";

interface Props {
  edit: Omit<EditProps, "onClose">;
  role: LoadedRole;
  stats: ResourceStats | null;
  /** Further buttons. They follow "Change a lane", which a budget loses late, and which would otherwise move them. */
  children?: ComponentChildren;
}

export function EditButtons({ edit, role, stats, children }: Props) {
  const [open, setOpen] = useState<"lane" | "definition" | null>(null);
  const onClose = () => setOpen(null);
  const denied = disabledBy(denialOf(edit.resource));
  return (
    <>
      {!role.isBudget && (
        <button
          type="button"
          class="button"
          {...disabledBy(role.restriction)}
          {...denied}
          onClick={() => setOpen("lane")}
        >
          Change a lane
        </button>
      )}
      {children}
      <button type="button" class="button" {...denied} onClick={() => setOpen("definition")}>
        Edit
      </button>
      {open === "lane" && <EditLane {...edit} lane="" onClose={onClose} />}
      {open === "definition" && <EditDialog {...edit} role={role} stats={stats} onClose={onClose} />}
    </>
  );
}
