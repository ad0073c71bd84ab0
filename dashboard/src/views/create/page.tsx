// Creates a resource or a template from a common shape, and shows the command that does the same.

import { useState } from "preact/hooks";
import { ApiError, failureWords } from "../../api/client.ts";
import { useTarget } from "../../live/cluster.ts";
import { currentKey, denialOf } from "../../live/key.ts";
import { Code } from "../../ui/parts.tsx";
import { entryRange, entryText } from "../../words/budgets.ts";
import { costWords, limitWords } from "../../words/limits.ts";
import { money } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import { ownRegion } from "../../words/regions.ts";
import { patternsOf } from "../../words/scopes.ts";
import {
  BUDGET_SHAPE,
  type Draft,
  EMPTY_DRAFT,
  FIRST_SHAPE,
  type Made,
  make,
  type Shape,
} from "../../words/shapes.ts";
import { curlPut } from "../../words/snippets.ts";
import { CreateForm } from "./form.tsx";
import { createResource } from "./send.ts";

/** Returns the reason why the API key may not create a definition, or "". A budget needs the scope too. */
function denialWords({ name, body }: Made): string {
  const key = currentKey.value;
  if (key && patternsOf(key, "resources").length === 0)
    return `The key "${key.name}" may not create anything: that needs the scope "resources".`;
  const budgets = (body.budgets ?? []).map((entry) => entryRange(entry));
  const names = [
    body.match ?? name,
    ...budgets.map(({ start, isPrefix }) => (isPrefix ? `${start}*` : start)),
  ];
  return names.filter(Boolean).map(denialOf).find(Boolean) ?? "";
}

export function CreatePage({ isTemplate }: { isTemplate: boolean }) {
  const [shape, setShape] = useState<Shape>(isTemplate ? BUDGET_SHAPE : FIRST_SHAPE);
  const [typed, setDraft] = useState<Draft>({ ...EMPTY_DRAFT, name: isTemplate ? BUDGET_SHAPE.name : "" });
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
      await createResource(made.name, made.body);
    } catch (failure) {
      const taken = failure instanceof ApiError && failure.status === 412;
      setError(
        taken ? `${textOf(made.name)} already exists: change its limits on its page.` : failureWords(failure),
      );
    } finally {
      setBusy(false);
    }
  };

  const { name, body } = draft.name ? made : make(shape, { ...draft, name: shape.name });
  const prices = Object.entries(body.prices ?? {}).map(
    ([key, price]) => `${key === "one" ? "requests" : key} ${money(price)}`,
  );
  const entry = body.match?.replace("*", "{lane}") ?? name;
  return (
    <>
      <div class="page-head">
        <h1>{body.match ? "New template" : "New resource"}</h1>
      </div>
      <div class="create">
        <CreateForm
          shape={shape}
          draft={draft}
          errors={tried ? made.errors : {}}
          error={error}
          denial={denialWords(made)}
          busy={busy}
          onShape={choose}
          onDraft={setDraft}
          onSubmit={submit}
        />
        <section class="card list" aria-label="Summary">
          <h2>Summary</h2>
          <ul class="meaning break">
            {body.match && (
              <li>
                Each name that matches <code>{textOf(body.match)}</code> gets its own limits:
              </li>
            )}
            {Object.entries(body.limits).map(([key, limit]) => (
              <li key={key}>
                <code>{key}</code> {limitWords(key, limit, body.feedback?.adaptive)}
                {limit.kind === "rate" && <span class="muted">, {costWords(key, limit)}</span>}
              </li>
            ))}
            {prices.length > 0 && <li>Prices per million: {prices.join(", ")}.</li>}
            {body.budgets?.map((budget) => (
              <li key={budget}>
                Each grant is also charged to <code>{entryText(budget)}</code>.
              </li>
            ))}
            {shape.isBudget && (
              <li>
                The cap applies to resources that have prices and charge the budget{" "}
                <code>{entryText(entry)}</code>.
              </li>
            )}
            {body.usage_days && <li>Daily usage is kept for {body.usage_days} days.</li>}
          </ul>
          <Code
            label="Create it with curl"
            text={curlPut(target, name, body, body.match ? "templates" : undefined)}
          />
        </section>
      </div>
    </>
  );
}
