// The page of a name without a resource. An evicted instance or a deleted resource can still have history.

import { get, query } from "../../api/client.ts";
import type { StatsRange } from "../../api/types.ts";
import { readDefinitions } from "../../live/budgets.ts";
import { placements } from "../../live/cluster.ts";
import { useLoaded } from "../../live/loaded.ts";
import { templateHref } from "../../router.ts";
import { Empty } from "../../ui/parts.tsx";
import { textOf } from "../../words/names.ts";
import { roleOf, templateOf } from "../../words/role.ts";
import { Charts } from "./charts.tsx";

/** Returns a placement that has history for the name, and rejects if there is none. */
function findHistory(name: string, signal: AbortSignal): Promise<string> {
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

export function Missing({ name }: { name: string }) {
  const definitions = useLoaded((signal) => readDefinitions(name, signal), [name]);
  const region = useLoaded((signal) => findHistory(name, signal), [name]).value;
  if (definitions.loading) return <p class="note">Loading…</p>;
  const template = templateOf(name, definitions.value?.items ?? []);
  const budget = template && roleOf(template, [], false).isBudget ? template : undefined;
  return (
    <>
      <div class="page-head">
        <h1 class="break">{textOf(name)}</h1>
      </div>
      {template ? (
        <Empty title="This instance is idle">
          <p class="break">
            The next request creates it from the template{" "}
            <a href={templateHref(template.name)}>{textOf(template.name)}</a>. To give it its own limits
            before that, use <code>ratequeue resource set</code>.
          </p>
        </Empty>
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
      {region && <Charts name={name} region={region} budget={budget} isGone />}
    </>
  );
}
