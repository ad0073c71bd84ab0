// The page of one resource: why requests wait, its usage, its held and waiting leases, and its recent events.

import { useEffect, useMemo, useState } from "preact/hooks";
import { resourcePath } from "../../api/client.ts";
import { cluster, readCluster } from "../../live/cluster.ts";
import { ResourceModel } from "../../live/resource.ts";
import { templateHref } from "../../router.ts";
import { shownLink } from "../../ui/link-badge.tsx";
import { Empty, Problem } from "../../ui/parts.tsx";
import { moment } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";
import { Accounting } from "./accounting.tsx";
import { Blocking } from "./blocking.tsx";
import { Charts } from "./charts.tsx";
import { DecisionList } from "./decision-list.tsx";
import { EditLane } from "./edit-lane.tsx";
import { EditLimits } from "./edit-limits.tsx";
import { Holders } from "./holders.tsx";
import { LaneList } from "./lane-list.tsx";
import { LimitList } from "./limit-list.tsx";
import { PauseButton } from "./pause.tsx";
import { QueueList } from "./queue-list.tsx";
import { UseIt } from "./use-it.tsx";
import { Worldwide } from "./worldwide.tsx";

function useModel(name: string): ResourceModel {
  const model = useMemo(() => new ResourceModel(name), [name]);

  useEffect(() => {
    // The requests depend on whether the serving node hosts the resource's group.
    void (cluster.value ? Promise.resolve() : readCluster()).then(() => model.start());
    const follow = model.link.subscribe((link) => {
      shownLink.value = link;
    });
    return () => {
      follow();
      model.close();
      shownLink.value = null;
    };
  }, [model]);
  return model;
}

function Missing({ name, template }: { name: string; template: string | undefined }) {
  if (template) {
    return (
      <Empty title="The instance no longer exists">
        <p class="break">
          An idle instance is forgotten. The next acquire of <code>{name}</code> creates it again from the
          template <a href={templateHref(template)}>{template}</a>.
        </p>
      </Empty>
    );
  }
  return (
    <Empty title="Resource not found">
      <p class="break">
        <code>{name}</code> does not exist, or was deleted. If a template matches, it is an idle instance, and
        the next acquire creates it.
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
  );
}

export function ResourcePage({ name }: { name: string }) {
  const model = useModel(name);
  const [editing, setEditing] = useState(false);
  const [lane, setLane] = useState<string | null>(null);
  const [done, setDone] = useState<string | null>(null);

  const resource = model.resource.value;
  const error = model.error.value;
  if (error?.missing) return <Missing name={name} template={resource?.template} />;
  if (error && !resource) return <Problem text={`${error.text} Retrying.`} />;
  if (!resource) return <p class="note">Loading…</p>;
  const snapshot = model.snapshot.value;
  const changedAt = model.changedAt.value;
  const edit = {
    path: resourcePath(name),
    resource,
    note:
      resource.template &&
      `This creates an override: later changes of the template ${resource.template} no longer apply to it.`,
    onDone: (message: string) => {
      setDone(message);
      model.refresh();
    },
  };

  return (
    <>
      <nav class="crumbs" aria-label="Breadcrumb">
        <a href="#/">Overview</a>
      </nav>
      <div class="page-head">
        <h1 class="break">{textOf(resource.name)}</h1>
        <p class="facts break">
          {textOf(resource.name) !== resource.name && `${resource.name} · `}
          {resource.placement}
          {resource.regional_copies && " · regional copies"}
          {resource.feedback?.adaptive && " · adaptive"}
          {resource.grants === "fast" && " · fast grants"} · version {resource.version}
          {changedAt?.index === resource.effective_index && `, since ${moment(changedAt.atMs)}`}
          {resource.template && (
            <>
              {" "}
              · from the template <a href={templateHref(resource.template)}>{textOf(resource.template)}</a>
            </>
          )}
        </p>
        <div class="head-actions">
          <PauseButton model={model} />
          <button type="button" class="button" onClick={() => setLane("")}>
            Change a lane
          </button>
          <button type="button" class="button" onClick={() => setEditing(true)}>
            Change limits
          </button>
        </div>
      </div>
      {done && (
        <p class="done" role="status">
          {done}
        </p>
      )}
      <div class="hero">
        <Blocking model={model} resource={resource} />
        <LimitList resource={resource} snapshot={snapshot} />
      </div>
      {resource.regional_copies && <Worldwide resource={resource} stats={snapshot?.stats} />}
      <Accounting resource={resource} prefix={name} />
      <LaneList resource={resource} stats={snapshot?.stats} onEdit={setLane} />
      <Charts key={model.region} name={name} region={model.region} />
      <QueueList model={model} />
      <Holders model={model} />
      <div class="pair">
        <DecisionList model={model} />
        <UseIt resource={resource} />
      </div>
      {editing && <EditLimits {...edit} stats={snapshot?.stats ?? null} onClose={() => setEditing(false)} />}
      {lane !== null && <EditLane {...edit} lane={lane} onClose={() => setLane(null)} />}
    </>
  );
}
