// The resources under a template's prefix, a page at a time, with their current usage.

import { useState } from "preact/hooks";
import { get, query, resourcePath } from "../../api/client.ts";
import type { Page, Resource, ResourceStats, Template } from "../../api/types.ts";
import { usePolled } from "../../live/polled.ts";
import { resourceHref, templateHref } from "../../router.ts";
import { Pager } from "../../ui/pager.tsx";
import { Empty, Figure, Meter, Problem } from "../../ui/parts.tsx";
import { compact, count } from "../../words/format.ts";
import { isEncoded, searchedName, textOf } from "../../words/names.ts";
import { startOf } from "../../words/role.ts";
import { IdleLinks } from "./idle-links.tsx";

/** Each row costs a request, because the time series cover only the busiest resources. */
const PAGE = 15;

interface Instance {
  resource: Resource;
  stats: ResourceStats | null;
}

async function readPage(prefix: string, cursor: string | undefined, signal: AbortSignal) {
  if (prefix.length > 256 || !isEncoded(prefix)) return { items: [], next_cursor: null };
  const page = await get<Page<Resource>>(`/v1/resources${query({ prefix, limit: PAGE, cursor })}`, signal);
  const items = page.items.map(async (resource): Promise<Instance> => {
    // An idle instance may be evicted between the two requests.
    const stats = await get<ResourceStats>(resourcePath(resource.name, "/stats"), signal).catch(() => null);
    return { resource, stats };
  });
  return { ...page, items: await Promise.all(items) };
}

function InstanceRow({ resource, stats, template }: Instance & { template: string }) {
  const limits = Object.entries(stats?.limits ?? {});
  const [name, fullest] = limits.sort(([, a], [, b]) => b.quota_utilization - a.quota_utilization)[0] ?? [];
  return (
    <tr data-instance={resource.name}>
      <td class="main break">
        <a href={resourceHref(resource.name)}>{textOf(resource.name)}</a>{" "}
        {!resource.template && <span class="tag own">override</span>}
        {resource.template && resource.template !== template && (
          <a class="tag" href={templateHref(resource.template)}>
            template {textOf(resource.template)}
          </a>
        )}{" "}
        {resource.plan && (
          <a class="tag" href={templateHref(resource.plan)}>
            plan {textOf(resource.plan)}
          </a>
        )}{" "}
        {resource.paused && <span class="tag">paused</span>}
      </td>
      <Figure label="Waiting" warm={Boolean(stats?.queue_depth)} text={compact(stats?.queue_depth)} />
      <Figure label="Held" text={compact(stats?.held)} />
      <td class="bar">
        <Meter ratio={fullest?.quota_utilization ?? null} label={name ?? ""} />
      </td>
    </tr>
  );
}

export function Instances({ template }: { template: Template }) {
  const [text, setText] = useState("");
  const [cursors, setCursors] = useState<string[]>([]);
  const own = startOf(template);
  const typed = searchedName(text);
  const prefix = typed.startsWith(own) ? typed : own + typed;
  const cursor = cursors.at(-1);
  const { value: page, error } = usePolled((signal) => readPage(prefix, cursor, signal), [prefix, cursor]);

  return (
    <section class="card list wide-list" aria-label="Instances">
      <div class="section-head">
        <h2>Instances</h2>
        <span class="muted num">{count(template.instances)}, not counting overrides</span>
        <span class="grow" />
        <label class="find">
          <span class="sr">Find an instance</span>
          <input
            type="search"
            placeholder="Name starts with"
            onInput={(event) => {
              setText(event.currentTarget.value.trim());
              setCursors([]);
            }}
          />
        </label>
      </div>
      {error && !page && <Problem text={error.text} />}
      {page?.items.length === 0 && (
        <Empty title={text ? "No instance matches" : "No instances"}>
          <p>The first acquire of a matching name creates an instance. An idle one is forgotten.</p>
        </Empty>
      )}
      {page && page.items.length > 0 && (
        <table class="stack figures-table">
          <thead>
            <tr>
              <th>Resource</th>
              <th class="right">Waiting</th>
              <th class="right">Held</th>
              <th class="bar">Fullest limit</th>
            </tr>
          </thead>
          <tbody>
            {page.items.map((item) => (
              <InstanceRow key={item.resource.name} template={template.name} {...item} />
            ))}
          </tbody>
        </table>
      )}
      {page && !cursor && page.items[0]?.resource.name !== prefix && (
        <IdleLinks prefixes={new Set([own])} text={prefix} />
      )}
      {page && <Pager cursors={cursors} next={page.next_cursor} onChange={setCursors} />}
    </section>
  );
}
