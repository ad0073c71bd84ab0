import type { Overview, Page, Template } from "../../api/types.ts";
import type { Selection } from "../../live/overview.ts";
import { usePath } from "../../live/polled.ts";
import { Empty } from "../../ui/parts.tsx";
import { hasPrefix, startOf } from "../../words/role.ts";
import { IdleLinks } from "../templates/idle-links.tsx";
import { FirstSteps } from "./first-steps.tsx";

/** Explains an empty list. It can be empty although there are templates, because their instances are idle. */
export function NoRows({ overview, selection }: { overview: Overview; selection: Selection }) {
  const { value, error } = usePath<Page<Template>>("/v1/templates?limit=1000");
  const prefixes = new Set(value?.items.filter(hasPrefix).map(startOf));
  const hasNone = Object.values(overview.placements).every(
    ({ resources, unknown }) => !resources && !unknown,
  );
  if (hasNone && !value && !error) return null;
  if (hasNone && prefixes.size === 0 && !selection.region) return <FirstSteps />;
  return (
    <div class="table">
      <Empty title={overview.matching > 0 ? "No more resources" : "No resource matches"}>
        {overview.matching === 0 && <p>Search for something else, or show all regions and states.</p>}
        <IdleLinks prefixes={prefixes} text={selection.text.trim()} />
      </Empty>
    </div>
  );
}
