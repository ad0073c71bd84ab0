import { useTarget } from "../../live/cluster.ts";
import { Code, Empty } from "../../ui/parts.tsx";
import { FIRST_SHAPE } from "../../words/shapes.ts";
import { curlPut } from "../../words/snippets.ts";

/** Getting-started instructions for a cluster without resources. */
export function FirstSteps() {
  const line = curlPut(useTarget(), FIRST_SHAPE.name, FIRST_SHAPE.start);
  return (
    <Empty title="No resources yet">
      <p>
        A resource is a named set of limits, such as those of an API. Workers acquire a lease on it before
        each request.
      </p>
      <p>
        <a class="button primary" href="#/new">
          Create a resource
        </a>
      </p>
      <Code label="or with curl" text={line} />
    </Empty>
  );
}
