// The editor of a new resource, template or plan, with the command that does the same.

import { useState } from "preact/hooks";
import { resourcePath, templatePath } from "../../api/client.ts";
import { useTarget } from "../../live/cluster.ts";
import { currentKey, denialOf } from "../../live/key.ts";
import { useSave } from "../../live/review.ts";
import { useTemplates } from "../../live/templates.ts";
import { resourceHref, templateHref } from "../../router.ts";
import { Field, SelectField } from "../../ui/field.tsx";
import { Code, disabledBy, Problem } from "../../ui/parts.tsx";
import { budgetRanges, entryText } from "../../words/budgets.ts";
import { merged, NO_EDITS, type Patch, readForm, type Settings } from "../../words/form.ts";
import { hasEntries } from "../../words/format.ts";
import { withCurrency } from "../../words/money.ts";
import { textOf } from "../../words/names.ts";
import { type NewName, readNewName } from "../../words/new-name.ts";
import { ownRegion } from "../../words/regions.ts";
import { patternsOf } from "../../words/scopes.ts";
import { BUDGET_SHAPE, FIRST_SHAPE, type Shape } from "../../words/shapes.ts";
import { curlPut } from "../../words/snippets.ts";
import { DefinitionFields } from "../editor/fields.tsx";
import { Preview } from "../editor/preview.tsx";
import { PlacementField, ShapeChoice } from "./choices.tsx";

const KINDS = [
  { value: "resource", label: "Resource" },
  { value: "plan", label: "Plan" },
] as const;
const PLAN_HINT = "A plan is not acquired. It gives its limits to the resources that you move to it.";

/** Returns the reason why the API key may not create a definition, or "". A budget needs the scope too. */
function denialWords(reach: string, body: Patch | null): string {
  const key = currentKey.value;
  if (key && patternsOf(key, "resources").length === 0)
    return `The key "${key.name}" may not create anything: that needs the scope "resources".`;
  const budgets = budgetRanges(body ?? {}, "").map(({ start, isPrefix }) => (isPrefix ? `${start}*` : start));
  return [reach, ...budgets].filter(Boolean).map(denialOf).find(Boolean) ?? "";
}

function nameHint(text: string, { name, match }: NewName): string {
  if (match) return "This creates a template: each matching name gets its own limits.";
  if (name !== text.trim()) return `Workers acquire it as ${name}`;
  return "The name that workers acquire. End it with * to create a template, such as tenant:* or openai/*.";
}

/** A global budget starts with regional copies, so that the resources of all regions can charge it. */
function startOf({ start, isBudget }: Shape, placement: string): Settings {
  if (!placement) return start;
  return { ...start, placement, ...(isBudget && placement === "global" && { regional_copies: true }) };
}

export function CreatePage({ isTemplate }: { isTemplate: boolean }) {
  const [shape, setShape] = useState(isTemplate ? BUDGET_SHAPE : FIRST_SHAPE);
  const [edits, setEdits] = useState(NO_EDITS);
  const [typedName, setName] = useState<string>();
  const [templateName, setTemplateName] = useState("");
  const [isPlan, setIsPlan] = useState(false);
  const [chosenPlacement, setPlacement] = useState("");
  const [tried, setTried] = useState(false);
  const templates = useTemplates().value ?? [];
  const target = useTarget();
  const { view } = target;

  const isBudget = shape.isBudget === true;
  const hasRegions = view !== null && Object.keys(view.regions).length > 1;
  // A budget must be global from the start, if a later region is to share it.
  const offersPlacement = view !== null && (hasRegions || isBudget);
  // The region that the form shows is sent, because a load balancer may choose a node of another region.
  const placement = (offersPlacement && chosenPlacement) || (hasRegions ? ownRegion(view) : "");
  const text = typedName ?? (isTemplate ? shape.pattern : "");
  const named = readNewName(text, templateName, templates);
  const { name, match } = named;
  const kind = match ? "template" : isPlan ? "plan" : "resource";

  const start = startOf(shape, placement);
  const form = readForm(start, edits);
  const body = form.patch && merged({ ...(match && { match }), ...start }, form.patch);
  const denial = denialWords(kind === "plan" ? "*" : (match ?? name), body);
  const path = (kind === "resource" ? resourcePath : templatePath)(name);
  const isValid = body !== null && !hasEntries(named.errors);
  const { review, busy, save } = useSave(isValid && !denial ? { path, body } : null);

  const submit = (event: Event) => {
    event.preventDefault();
    setTried(true);
    void save({
      message: (created) => `${textOf(name)} was created, with the placement ${created.placement}.`,
      href: (kind === "resource" ? resourceHref : templateHref)(name),
    });
  };
  // The limits and settings start again, because another starting point may have no fields for them.
  const choose = (next: Shape) => {
    const isKept = (path: string) => !next.isBudget && /^(prices\.|(shadow_)?budgets$)/.test(path);
    setShape(next);
    setEdits({ ...NO_EDITS, texts: new Map([...edits.texts].filter(([path]) => isKept(path))) });
  };
  const place = (next: string) => {
    setPlacement(next);
    setEdits({ ...edits, texts: new Map([...edits.texts].filter(([path]) => path !== "regional_copies")) });
  };

  const taken = `The ${kind === "resource" ? kind : "template"} ${textOf(name)} already exists. Edit it on its page, or choose another name.`;
  const invalid = tried && !isValid ? "Nothing was created: correct the marked fields." : "";
  const error = invalid || (review?.isConflict ? taken : review?.error);
  const idle = denial || (isValid ? "" : text ? "Correct the marked fields." : "Enter a name.");
  return (
    <>
      <div class="page-head">
        <h1>New {kind}</h1>
      </div>
      <form class="create" onSubmit={submit} noValidate>
        <div class="card list">
          <ShapeChoice shape={shape} onChange={choose} />
          <div class="name-row">
            <Field
              label="Name"
              value={text}
              placeholder={shape.name}
              hint={kind === "plan" ? PLAN_HINT : nameHint(text, named)}
              error={tried || text ? named.errors.name : undefined}
              onInput={setName}
            />
            {match ? (
              <Field
                label="Template name"
                value={templateName}
                placeholder={textOf(name)}
                hint="The name in the list of templates."
                error={named.errors.template}
                onInput={setTemplateName}
              />
            ) : (
              <SelectField
                label="Kind"
                value={isPlan ? "plan" : "resource"}
                choices={KINDS}
                onChange={(to) => setIsPlan(to === "plan")}
              />
            )}
          </div>
          {offersPlacement && (
            <PlacementField view={view} isBudget={isBudget} value={placement} onChange={place} />
          )}
          <DefinitionFields
            editor={{ start, edits, form, own: null, onEdits: setEdits }}
            isOrdinary={!isBudget}
            offersCopies={placement === "global"}
            more={shape.more}
          />
        </div>
        <section class="card list summary" aria-label="Summary">
          <Preview review={review} idle={idle} level="h2" />
          {isBudget && kind !== "plan" && isValid && (
            <p class="muted break">
              The cap applies to resources that have prices and charge the budget{" "}
              <code>{entryText(match?.replace("*", "{lane}") ?? name)}</code>.
            </p>
          )}
          {error && <Problem text={error} />}
          <div class="actions">
            <button type="submit" class="button primary" disabled={busy} {...disabledBy(denial)}>
              Create
            </button>
          </div>
          {body && (isValid || !text) && (
            <Code
              label="Create it with curl"
              text={curlPut(
                target,
                name || shape.name,
                withCurrency(body),
                kind === "resource" ? undefined : "templates",
              )}
            />
          )}
        </section>
      </form>
    </>
  );
}
