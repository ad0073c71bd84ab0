// A table for each group, with the status that each member reports.

import type { ClusterView, NodeItem } from "../../api/types.ts";
import { LAG_SEEN, lagOf, membersWords, type Told, toldBy } from "../../words/cluster.ts";
import { bytes, count } from "../../words/format.ts";

interface MemberProps {
  name: string;
  node: number;
  told: Told;
}

function MemberRow({ name, node, told }: MemberProps) {
  const group = told.get(node)?.[name];
  // A leader knows only what a silent member lacked when it last responded.
  const lag = group ? lagOf(told, name, node) : null;
  const alone = group?.role === "leader" && group.leader == null;
  return (
    <tr class={group ? "" : "gone"}>
      <th scope="row">Node {node}</th>
      <td>
        <span class={`tone ${alone || !group ? "bad" : group.role === "leader" ? "good" : "plain"}`}>
          {alone ? "leader without a majority" : (group?.role ?? "unreachable")}
        </span>
      </td>
      <td class="right num" data-label="Term">
        {count(group?.term)}
      </td>
      <td class="right num" data-label="Applied">
        {count(group?.applied_index)}
      </td>
      <td class={`right num ${(lag ?? 0) >= LAG_SEEN ? "warn-text" : ""}`} data-label="Lag">
        {count(lag)}
      </td>
      <td class="right num" data-label="Leader changes">
        {count(group?.leader_changes)}
      </td>
      <td class="right num" data-label="Log">
        {bytes(group?.log_bytes)}
      </td>
      <td class="right num" data-label="Checkpoint">
        {bytes(group?.checkpoint_bytes)}
      </td>
      <td class="right num" data-label="Feature level">
        {count(group?.feature_level)}
      </td>
    </tr>
  );
}

function Group({ name, view, told }: { name: string; view: ClusterView; told: Told }) {
  const sample = view.groups[name] ?? [...told.values()].find((groups) => groups[name])?.[name];
  const ids = sample ? [...sample.voters, ...sample.learners] : view.regions[name]?.nodes.map(({ id }) => id);
  const members = (ids ?? []).sort((a, b) => a - b);
  return (
    <section class="card list group" aria-label={`Group ${name}`}>
      <div class="section-head">
        <h3 class="break">{name}</h3>
        {sample ? (
          <>
            <span class={sample.leader == null ? "warn-text" : "muted"} data-leader={sample.leader ?? ""}>
              {sample.leader == null ? "no leader" : `led by node ${sample.leader}`}, term{" "}
              {count(sample.term)}
            </span>
            <span class="muted">{membersWords(sample)}</span>
          </>
        ) : (
          <span class="warn-text">no member responds</span>
        )}
      </div>
      <div class="scroll flat" tabIndex={0} role="region" aria-label={`Members of ${name}`}>
        <table class="stack members">
          <thead>
            <tr>
              <th>Member</th>
              <th>Role</th>
              <th class="right">Term</th>
              <th class="right">Applied</th>
              <th class="right">Lag</th>
              <th class="right">Leader changes</th>
              <th class="right">Log</th>
              <th class="right">Checkpoint</th>
              <th class="right">Feature level</th>
            </tr>
          </thead>
          <tbody>
            {members.map((node) => (
              <MemberRow key={node} name={name} node={node} told={told} />
            ))}
          </tbody>
        </table>
      </div>
    </section>
  );
}

export function Groups({ view, items }: { view: ClusterView; items: NodeItem[] }) {
  const told = toldBy(view, items);
  const names = new Set([...Object.keys(view.regions), ...Object.keys(view.groups)]);
  return (
    <section aria-label="Groups">
      <h2>Groups</h2>
      {[...names]
        .sort((a, b) => Number(a === "global") - Number(b === "global") || (a < b ? -1 : 1))
        .map((name) => (
          <Group key={name} name={name} view={view} told={told} />
        ))}
    </section>
  );
}
