// One template: the instances that need attention, its limits, its lanes and all its instances.

import { useState } from "preact/hooks";
import { get, templatePath } from "../../api/client.ts";
import type { Template } from "../../api/types.ts";
import { usePolled } from "../../live/polled.ts";
import { useRole } from "../../live/role.ts";
import { Denial } from "../../ui/key-button.tsx";
import { Empty, Problem } from "../../ui/parts.tsx";
import { plural } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";
import { hasPrefix, startOf } from "../../words/role.ts";
import { DeleteTemplateButton } from "../editor/delete-template.tsx";
import { Accounting } from "../resource/accounting.tsx";
import { EditButtons } from "../resource/edit-buttons.tsx";
import { LaneList } from "../resource/lane-list.tsx";
import { LimitList } from "../resource/limit-list.tsx";
import { Attention } from "./attention.tsx";
import { Instances } from "./instances.tsx";

export function TemplatePage({ name }: { name: string }) {
  const [changes, setChanges] = useState(0);
  const path = templatePath(name);
  const { value: template, error } = usePolled((signal) => get<Template>(path, signal), [path, changes]);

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
  return <Details template={template} onDone={() => setChanges(changes + 1)} />;
}

interface Props {
  template: Template;
  onDone: () => void;
}

function Details({ template, onDone }: Props) {
  const role = useRole(template);
  const note =
    "The change applies at once to every resource that follows this template, except for the fields that a resource overrides.";
  const edit = { path: templatePath(template.name), resource: template, note, onDone };

  return (
    <>
      <nav class="crumbs" aria-label="Breadcrumb">
        <a href="#/templates">Templates</a>
      </nav>
      <div class="page-head">
        <h1 class="break">{textOf(template.name)}</h1>
        <p class="facts break">
          {hasPrefix(template) ? (
            <>
              matches <code>{textOf(template.match)}</code>
            </>
          ) : (
            `a plan with ${plural(template.instances, "member")}`
          )}{" "}
          · {template.placement}
          {template.regional_copies && " · regional copies"}
          {template.grants === "fast" && " · fast grants"} · version {template.version}
        </p>
        <div class="head-actions">
          <DeleteTemplateButton template={template} role={role} />
          <EditButtons edit={edit} role={role} stats={null} />
        </div>
        <Denial of={template} />
      </div>
      <Attention template={template} />
      <div class="settings">
        <LimitList resource={template} isBudget={role.isBudget} />
        <LaneList edit={edit} canChange={role.isOrdinary} />
      </div>
      <Accounting resource={template} prefix={hasPrefix(template) ? startOf(template) : ""} />
      {hasPrefix(template) && <Instances template={template} />}
    </>
  );
}
