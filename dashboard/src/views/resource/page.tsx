// The page of one resource: why requests wait, its usage, its held and waiting leases, and its recent events.
// A budget shows its spend and its rejections instead, and leases only if it has any.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Resource } from "../../api/types.ts";
import { ResourceModel } from "../../live/resource.ts";
import { useRole } from "../../live/role.ts";
import { tick } from "../../live/ticker.ts";
import { templateHref } from "../../router.ts";
import { Denial } from "../../ui/key-button.tsx";
import { Problem } from "../../ui/parts.tsx";
import { moment } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";
import { templateOf } from "../../words/role.ts";
import { Spending } from "../budget/spending.tsx";
import { Standing } from "../budget/standing.tsx";
import { resourceEdit } from "../editor/patch-dialog.tsx";
import { ReturnButton } from "../editor/return.tsx";
import { Accounting } from "./accounting.tsx";
import { Blocking } from "./blocking.tsx";
import { Charts } from "./charts.tsx";
import { DecisionList } from "./decision-list.tsx";
import { EditButtons } from "./edit-buttons.tsx";
import { Holders } from "./holders.tsx";
import { LaneList } from "./lane-list.tsx";
import { LimitList } from "./limit-list.tsx";
import { Missing } from "./missing.tsx";
import { PauseButton } from "./pause.tsx";
import { QueueList } from "./queue-list.tsx";
import { RemoveButton } from "./remove.tsx";
import { UseIt } from "./use-it.tsx";

/** Ignores that a resource has appeared or gone while a dialog is open, because the dialog would close. */
function useShown(resource: Resource | null): Resource | null {
  const shown = useRef<Resource | null>(null);
  const isSwap = !resource !== !shown.current;
  if (isSwap && document.querySelector("main dialog[open]"))
    tick.value; // Rerender to check again.
  else shown.current = resource;
  return shown.current;
}

export function ResourcePage({ name }: { name: string }) {
  const model = useMemo(() => new ResourceModel(name), [name]);
  useEffect(() => model.start(), [model]);
  const current = model.resource.value;
  const resource = useShown(current);
  const error = model.error.value;
  if (resource) return <Details model={model} resource={resource} />;
  if (current || error?.missing) return <Missing model={model} />;
  return error ? <Problem text={`${error.text} Retrying.`} /> : <p class="note">Loading…</p>;
}

function Details({ model, resource }: { model: ResourceModel; resource: Resource }) {
  const { name } = model;
  const [refreshes, setRefreshes] = useState(0);
  const role = useRole(resource, model.hasLeases.value, refreshes);
  const { isBudget } = role;
  const overridden = resource.template
    ? undefined
    : (resource.follows ?? templateOf(name, role.definitions.value?.items ?? [])?.name);
  const template = resource.template ?? overridden;
  const snapshot = model.snapshot.value;
  const changedAt = model.changedAt.value;
  const edit = resourceEdit(resource, () => model.refresh());
  const reloadRole = () => setRefreshes(refreshes + 1);

  return (
    <>
      <nav class="crumbs" aria-label="Breadcrumb">
        <a href="#/">Overview</a>
      </nav>
      <div class="page-head">
        <h1 class="break">{textOf(resource.name)}</h1>
        <p class="facts break">
          {textOf(resource.name) !== resource.name && `${resource.name} · `}
          {isBudget && "budget · "}
          {resource.placement}
          {resource.regional_copies && " · regional copies"}
          {resource.feedback?.adaptive && " · adaptive"}
          {resource.grants === "fast" && " · fast grants"} · version {resource.version}
          {changedAt?.index === resource.effective_index && `, since ${moment(changedAt.atMs)}`}
          {template && (
            <>
              {overridden ? " · overrides " : " · from the template "}
              <a href={templateHref(template)}>{textOf(template)}</a>
            </>
          )}
          {resource.plan && (
            <>
              {" · plan "}
              <a href={templateHref(resource.plan)}>{textOf(resource.plan)}</a>
            </>
          )}
        </p>
        <div class="head-actions">
          {overridden && (
            <ReturnButton
              resource={resource}
              template={overridden}
              stats={snapshot?.stats}
              onDone={edit.onDone}
            />
          )}
          {!template && <RemoveButton resource={resource} stats={snapshot?.stats} role={role} />}
          <EditButtons edit={edit} role={role} stats={snapshot?.stats ?? null}>
            <PauseButton model={model} isBudget={isBudget} />
          </EditButtons>
        </div>
        <Denial of={resource} />
      </div>
      <div class="hero">
        {isBudget ? (
          <Standing resource={resource} role={role} snapshot={snapshot} />
        ) : (
          <Blocking model={model} resource={resource} />
        )}
        <LimitList resource={resource} snapshot={snapshot} isBudget={isBudget} />
      </div>
      {isBudget && <Spending stats={snapshot?.stats} budget={resource} role={role} onRefresh={reloadRole} />}
      <Accounting resource={resource} prefix={name} />
      <LaneList edit={edit} stats={snapshot?.stats} canChange={role.isOrdinary} />
      {(!isBudget || model.hasLeases.value) && <QueueList model={model} />}
      <Charts name={name} region={resource.placement} budget={isBudget ? resource : undefined} />
      {(!isBudget || model.hasLeases.value) && (
        <>
          <Holders model={model} />
          <div class="pair">
            <DecisionList model={model} />
            <UseIt resource={resource} />
          </div>
        </>
      )}
    </>
  );
}
