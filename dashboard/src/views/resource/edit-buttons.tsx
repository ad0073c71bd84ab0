// The buttons that change the definition of a resource or a template.

import { useState } from "preact/hooks";
import type { ResourceStats } from "../../api/types.ts";
import type { LoadedRole } from "../../live/role.ts";
import { EditLane } from "./edit-lane.tsx";
import { EditLimits } from "./edit-limits.tsx";
import type { EditProps } from "./patch-dialog.tsx";

interface Props {
  edit: Omit<EditProps, "onClose">;
  role: LoadedRole;
  stats: ResourceStats | null;
}

export function EditButtons({ edit, role, stats }: Props) {
  const [open, setOpen] = useState<"lane" | "limits" | null>(null);
  const onClose = () => setOpen(null);
  return (
    <>
      {role.isOrdinary && (
        <button type="button" class="button" onClick={() => setOpen("lane")}>
          Change a lane
        </button>
      )}
      <button type="button" class="button" onClick={() => setOpen("limits")}>
        Change limits
      </button>
      {open === "lane" && <EditLane {...edit} lane="" onClose={onClose} />}
      {open === "limits" && <EditLimits {...edit} role={role} stats={stats} onClose={onClose} />}
    </>
  );
}
