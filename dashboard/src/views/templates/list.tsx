// All templates, with their patterns and instance counts.

import { useState } from "preact/hooks";
import { query } from "../../api/client.ts";
import type { Overview, Page, Template } from "../../api/types.ts";
import { useTarget } from "../../live/cluster.ts";
import { usePath } from "../../live/polled.ts";
import { templateHref } from "../../router.ts";
import { ScopeNote } from "../../ui/key-button.tsx";
import { Pager } from "../../ui/pager.tsx";
import { Code, Empty, Figure, Problem } from "../../ui/parts.tsx";
import { count } from "../../words/format.ts";
import { limitWords } from "../../words/limits.ts";
import { textOf } from "../../words/names.ts";
import { curlPut } from "../../words/snippets.ts";

const PAGE = 100;
const EXAMPLE = {
  match: "user:*",
  limits: { rpm: { kind: "rate", quota: 60, window_ms: 60_000, cost: "one" } },
};

function NoTemplates() {
  return (
    <Empty title="No templates yet">
      <p>
        A template gives every name with a prefix its own limits. The first acquire of <code>user:42</code>{" "}
        creates that resource.
      </p>
      <Code label="Create one with curl" text={curlPut(useTarget(), "users", EXAMPLE, "templates")} />
    </Empty>
  );
}

function TemplateRow({ template, instances }: { template: Template; instances: number | null }) {
  const limits = Object.entries(template.limits).map(
    ([name, limit]) => `${name} ${limitWords(name, limit, template.feedback?.adaptive)}`,
  );
  if (template.grants === "fast") limits.push("fast grants");
  if (template.regional_copies) limits.push("regional copies");
  return (
    <tr data-template={template.name}>
      <td class="main break">
        <a href={templateHref(template.name)}>{textOf(template.name)}</a>
        <span class="why">{limits.join("; ")}</span>
      </td>
      <td class="break" data-label="Matches">
        {template.match ? textOf(template.match) : <span class="muted">members of this plan</span>}
      </td>
      <td data-label="Placement">{template.placement}</td>
      <Figure label="Instances" text={count(instances)} />
    </tr>
  );
}

export function TemplatesPage() {
  const [cursors, setCursors] = useState<string[]>([]);
  const path = `/v1/templates${query({ limit: PAGE, cursor: cursors.at(-1) })}`;
  const { value: page, error } = usePath<Page<Template>>(path);
  // The list has a node's last counts even if its group has no majority.
  const placements = usePath<Overview>("/v1/overview?limit=1").value?.placements ?? {};
  const isKnown = ({ placement }: Template) => placements[placement] && !placements[placement].unknown;
  const unreachable = page?.unreachable ?? [];
  const empty = page?.items.length === 0 && cursors.length === 0 && unreachable.length === 0;

  return (
    <>
      <div class="page-head">
        <h1>Templates</h1>
        <div class="head-actions">
          <a class="button" href="#/new?template">
            New template
          </a>
        </div>
      </div>
      <ScopeNote others="templates" />
      {error && !page && <Problem text={error.text} />}
      {unreachable.length > 0 && (
        <Problem
          text={`The templates of ${unreachable.join(", ")} may be missing: the region is unreachable.`}
        />
      )}
      {!page && !error && <p class="note">Loading…</p>}
      {empty && <NoTemplates />}
      {page && (page.items.length > 0 || cursors.length > 0) && (
        <section class="card list" aria-label="All templates">
          <table class="stack figures-table">
            <thead>
              <tr>
                <th>Template</th>
                <th>Matches</th>
                <th>Placement</th>
                <th class="right">Instances</th>
              </tr>
            </thead>
            <tbody>
              {page.items.map((template) => (
                <TemplateRow
                  key={template.name}
                  template={template}
                  instances={isKnown(template) ? template.instances : null}
                />
              ))}
            </tbody>
          </table>
          <Pager cursors={cursors} next={page.next_cursor} onChange={setCursors} />
        </section>
      )}
    </>
  );
}
