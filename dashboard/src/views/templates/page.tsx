// One template: its limits, its lanes and its instances.

import { useState } from "preact/hooks";
import { get, templatePath } from "../../api/client.ts";
import type { Template } from "../../api/types.ts";
import { usePolled } from "../../live/polled.ts";
import { Empty, Problem } from "../../ui/parts.tsx";
import { textOf } from "../../words/names.ts";
import { Accounting } from "../resource/accounting.tsx";
import { EditLane } from "../resource/edit-lane.tsx";
import { EditLimits } from "../resource/edit-limits.tsx";
import { LaneList } from "../resource/lane-list.tsx";
import { LimitList } from "../resource/limit-list.tsx";
import { Instances } from "./instances.tsx";

export function TemplatePage({ name }: { name: string }) {
  const [editing, setEditing] = useState(false);
  const [lane, setLane] = useState<string | null>(null);
  const [done, setDone] = useState("");
  const path = templatePath(name);
  const { value: template, error } = usePolled((signal) => get<Template>(path, signal), [path, done]);

  if (error?.missing) {
    return (
      <Empty title="Template not found">
        <p class="break">
          <code>{name}</code> does not exist, or was deleted. See <a href="#/templates">all templates</a>.
        </p>
      </Empty>
    );
  }
  if (!template) return error ? <Problem text={`${error.text} Retrying.`} /> : <p class="note">Loading…</p>;
  const note = "The change applies to all instances at once. Overrides keep their own limits.";
  const edit = { path, resource: template, note, onDone: setDone };

  return (
    <>
      <nav class="crumbs" aria-label="Breadcrumb">
        <a href="#/templates">Templates</a>
      </nav>
      <div class="page-head">
        <h1 class="break">{textOf(template.name)}</h1>
        <p class="facts break">
          matches <code>{textOf(template.match)}</code> · {template.placement}
          {template.regional_copies && " · regional copies"}
          {template.grants === "fast" && " · fast grants"} · version {template.version}
        </p>
        <div class="head-actions">
          <button type="button" class="button" onClick={() => setLane("")}>
            Change a lane
          </button>
          <button type="button" class="button" onClick={() => setEditing(true)}>
            Change limits
          </button>
        </div>
      </div>
      {error && <Problem text={`${error.text} Retrying.`} />}
      {done && (
        <p class="done" role="status">
          {done}
        </p>
      )}
      <div class="settings">
        <LimitList resource={template} />
        <LaneList resource={template} onEdit={setLane} />
      </div>
      <Accounting resource={template} prefix={template.match.slice(0, -1)} />
      <Instances template={template} />
      {editing && <EditLimits {...edit} stats={null} onClose={() => setEditing(false)} />}
      {lane !== null && <EditLane {...edit} lane={lane} onClose={() => setLane(null)} />}
    </>
  );
}
