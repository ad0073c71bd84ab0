// Creates a resource from a common shape, and shows the command that does the same.

import { useState } from "preact/hooks";
import { ApiError, failureWords } from "../../api/client.ts";
import { useTarget } from "../../live/cluster.ts";
import { Code } from "../../ui/parts.tsx";
import { costWords, limitWords } from "../../words/limits.ts";
import { nameOf } from "../../words/names.ts";
import { ownRegion } from "../../words/regions.ts";
import { type Draft, EMPTY_DRAFT, FIRST_SHAPE, make, type Shape } from "../../words/shapes.ts";
import { curlPut } from "../../words/snippets.ts";
import { CreateForm } from "./form.tsx";
import { createResource } from "./send.ts";

export function CreatePage() {
  const [shape, setShape] = useState<Shape>(FIRST_SHAPE);
  const [typed, setDraft] = useState<Draft>(EMPTY_DRAFT);
  const [tried, setTried] = useState(false);
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState("");
  const target = useTarget();
  const { view } = target;
  // The region that the form shows is sent, because a load balancer may choose a node of another region.
  const here = view && Object.keys(view.regions).length > 1 ? ownRegion(view) : "";
  const draft = { ...typed, placement: typed.placement || here };

  const made = make(shape, draft);
  const choose = (next: Shape) => {
    setShape(next);
    setDraft({ ...draft, values: {}, adaptive: undefined });
  };

  const submit = async (event: Event) => {
    event.preventDefault();
    setTried(true);
    if (busy) return;
    if (Object.keys(made.errors).length > 0)
      return setError("Nothing was created: correct the marked fields.");
    setBusy(true);
    setError("");
    try {
      await createResource(nameOf(draft.name), made.body);
    } catch (failure) {
      const taken = failure instanceof ApiError && failure.status === 412;
      setError(
        taken ? `${draft.name} already exists: change its limits on its page.` : failureWords(failure),
      );
    } finally {
      setBusy(false);
    }
  };

  const name = nameOf(draft.name) || shape.name;
  return (
    <>
      <div class="page-head">
        <h1>New resource</h1>
      </div>
      <div class="create">
        <CreateForm
          shape={shape}
          draft={draft}
          errors={tried ? made.errors : {}}
          error={error}
          busy={busy}
          onShape={choose}
          onDraft={setDraft}
          onSubmit={submit}
        />
        <section class="card list" aria-label="Summary">
          <h2>Summary</h2>
          <ul class="meaning">
            {Object.entries(made.body.limits).map(([key, limit]) => (
              <li key={key}>
                <code>{key}</code> {limitWords(key, limit, made.body.feedback?.adaptive)}
                {limit.kind === "rate" && <span class="muted">, {costWords(key, limit)}</span>}
              </li>
            ))}
            {made.body.usage_days && <li>Daily usage is kept for {made.body.usage_days} days.</li>}
          </ul>
          <Code label="Create it with curl" text={curlPut(target, name, made.body)} />
        </section>
      </div>
    </>
  );
}
