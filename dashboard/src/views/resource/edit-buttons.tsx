// The buttons that change the definition of a resource or a template.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { ResourceStats } from "../../api/types.ts";
import { denialOf } from "../../live/key.ts";
import type { LoadedRole } from "../../live/role.ts";
import { disabledBy } from "../../ui/parts.tsx";
import { EditLane } from "./edit-lane.tsx";
import { EditLimits } from "./edit-limits.tsx";
import type { EditProps } from "./patch-dialog.tsx";

interface Props {
  edit: Omit<EditProps, "onClose">;
  role: LoadedRole;
  stats: ResourceStats | null;
  /** Further buttons. They follow "Change a lane", which appears late and would otherwise move them. */
  children?: ComponentChildren;
}

export function EditButtons({ edit, role, stats, children }: Props) {
  const [open, setOpen] = useState<"lane" | "limits" | null>(null);
  const onClose = () => setOpen(null);
  const denied = disabledBy(denialOf(edit.resource));
  return (
    <>
      {role.isOrdinary && (
        <button type="button" class="button" {...denied} onClick={() => setOpen("lane")}>
          Change a lane
        </button>
      )}
      {children}
      <button type="button" class="button" {...denied} onClick={() => setOpen("limits")}>
        Change limits
      </button>
      {open === "lane" && <EditLane {...edit} lane="" onClose={onClose} />}
      {open === "limits" && <EditLimits {...edit} role={role} stats={stats} onClose={onClose} />}
    </>
  );
}
