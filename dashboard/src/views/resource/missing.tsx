// The page of a name without a resource. An evicted instance or a deleted resource can still have history.

import { useMemo } from "preact/hooks";
import { get, query } from "../../api/client.ts";
import type { Resource, StatsRange, Template } from "../../api/types.ts";
import { loadCluster, placements } from "../../live/cluster.ts";
import { useLoaded } from "../../live/loaded.ts";
import type { ResourceModel } from "../../live/resource.ts";
import { useRole } from "../../live/role.ts";
import { useTemplateOf } from "../../live/templates.ts";
import { templateHref, usageHref } from "../../router.ts";
import { Denial } from "../../ui/key-button.tsx";
import { Empty, Problem } from "../../ui/parts.tsx";
import { monthOf } from "../../words/days.ts";
import { textOf } from "../../words/names.ts";
import { instanceOf } from "../../words/role.ts";
import { selectorsOf } from "../../words/spending.ts";
import { resourceEdit } from "../editor/patch-dialog.tsx";
import { Charts } from "./charts.tsx";
import { EditButtons } from "./edit-buttons.tsx";
import { LimitList } from "./limit-list.tsx";
import { PauseButton } from "./pause.tsx";

/** Returns a placement that has history for the name, and rejects if there is none. */
async function findHistory(name: string, signal: AbortSignal): Promise<string> {
  await loadCluster();
  const probe = async (region: string) => {
    const stats = await get<StatsRange>(
      `/v1/stats${query({ range: "30d", resource: name, region })}`,
      signal,
    );
    if (!Object.hasOwn(stats.resources, name)) throw new Error("no history");
    return region;
  };
  return Promise.any(placements().map(probe));
}

function PastCharts({ name, budget }: { name: string; budget?: Resource | undefined }) {
  const region = useLoaded((signal) => findHistory(name, signal), [name]).value;
  return region ? <Charts name={name} region={region} budget={budget} isGone /> : null;
}

function IdleInstance({ model, template }: { model: ResourceModel; template: Template }) {
  const { name } = model;
  const instance = instanceOf(template, name);
  // The charts are derived from the definition, so an unchanged one keeps its identity.
  const resource = useMemo(() => instance, [JSON.stringify(instance)]);
  const role = useRole(resource);
  // A change creates the resource.
  const onCreated = () => model.refresh();
  // A budget has no rows of its own.
  const [selector] = role.isBudget
    ? role.sources.flatMap((source) => selectorsOf(source, name))
    : [{ prefix: name }];
  const days = { from: monthOf(Date.now(), -1).from, to: monthOf(Date.now()).to };
  return (
    <>
      <div class="page-head">
        <h1 class="break">{textOf(name)}</h1>
        <div class="head-actions">
          <EditButtons edit={resourceEdit(resource, onCreated)} role={role} stats={null}>
            <PauseButton model={model} isBudget={role.isBudget} />
          </EditButtons>
        </div>
        <Denial of={resource} />
      </div>
      <div class="hero">
        <section class="card list">
          <h2>This instance is idle</h2>
          <p class="break">
            The next request creates it from the template{" "}
            <a href={templateHref(template.name)}>{textOf(template.name)}</a>. You can change its limits or
            pause it before that.
          </p>
          <p class="warm">
            This name has no current usage. If you expected some, check its spelling: names are
            case-sensitive.
          </p>
          {selector && (
            <p>
              See its <a href={usageHref({ ...selector, ...days })}>usage since last month</a>.
            </p>
          )}
        </section>
        <LimitList resource={resource} isBudget={role.isBudget} />
      </div>
      <PastCharts name={name} budget={role.isBudget ? resource : undefined} />
    </>
  );
}

export function Missing({ model }: { model: ResourceModel }) {
  const { name } = model;
  const { value, error } = useTemplateOf(name);
  if (!value && !error) return <p class="note">Loading…</p>;
  if (value?.template) return <IdleInstance model={model} template={value.template} />;
  return (
    <>
      <div class="page-head">
        <h1 class="break">{textOf(name)}</h1>
      </div>
      {!value ? (
        <Problem text={`This may be an idle instance, but the templates could not be read. ${error?.text}`} />
      ) : (
        <Empty title="Resource not found">
          <p>
            It does not exist, or was deleted. If a template matches that you cannot read, it is an idle
            instance.
          </p>
          <p>
            <a class="button" href="#/">
              All resources
            </a>{" "}
            <a class="button primary" href="#/new">
              Create one
            </a>
          </p>
        </Empty>
      )}
      <PastCharts name={name} />
    </>
  );
}
