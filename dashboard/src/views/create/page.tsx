// Creates a resource from a common shape, and shows the snippets that create and use it.

import { useEffect, useState } from "preact/hooks";
import { ApiError, failureWords, NODE_URL } from "../../api/client.ts";
import { cluster, readCluster } from "../../live/cluster.ts";
import { resourceHref } from "../../router.ts";
import { Code, Problem } from "../../ui/parts.tsx";
import { count } from "../../words/format.ts";
import { costWords, limitWords } from "../../words/limits.ts";
import { nameOf, textOf } from "../../words/names.ts";
import { type Draft, EMPTY_DRAFT, FIRST_SHAPE, make, type Shape } from "../../words/shapes.ts";
import { curlPut } from "../../words/snippets.ts";
import { Snippets } from "../resource/use-it.tsx";
import { CreateForm } from "./form.tsx";
import { type Created, createResource } from "./send.ts";

export function CreatePage() {
  const [shape, setShape] = useState<Shape>(FIRST_SHAPE);
  const [draft, setDraft] = useState<Draft>(EMPTY_DRAFT);
  const [tried, setTried] = useState(false);
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState("");
  const [created, setCreated] = useState<Created | null>(null);
  useEffect(() => {
    if (!cluster.value) void readCluster();
  }, []);

  const made = make(shape, draft);
  const choose = (next: Shape) => {
    setShape(next);
    setDraft({ ...draft, values: {}, adaptive: undefined });
  };

  const submit = async (event: Event) => {
    event.preventDefault();
    setTried(true);
    if (busy || Object.keys(made.errors).length > 0) return;
    setBusy(true);
    setError("");
    try {
      setCreated(await createResource(nameOf(draft.name), made.body));
      setDraft(EMPTY_DRAFT);
      setTried(false);
    } catch (failure) {
      const taken = failure instanceof ApiError && failure.status === 412;
      setError(
        taken ? `${draft.name} already exists: change its limits on its page.` : failureWords(failure),
      );
    } finally {
      setBusy(false);
    }
  };

  const name = nameOf(draft.name) || created?.name || shape.name;
  const waitMs = made.body.queue?.max_wait_ms ?? 60_000;
  return (
    <>
      <div class="page-head">
        <h1>New resource</h1>
      </div>
      {created && (
        <p class="done" role="status">
          <a href={resourceHref(created.name)}>{textOf(created.name)}</a> was created
          {created.index && <> at log index {count(Number(created.index))}</>}. Workers can acquire from it
          now.
        </p>
      )}
      {created?.warning && <Problem text={created.warning} />}
      {error && <Problem text={error} />}
      <div class="create">
        <CreateForm
          shape={shape}
          draft={draft}
          errors={tried ? made.errors : {}}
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
          <Snippets name={name} limits={made.body.limits} waitMs={waitMs} />
          <Code label="Create it with curl" text={curlPut(NODE_URL, name, made.body)} />
        </section>
      </div>
    </>
  );
}
