// Reads the definitions that decide which controls the page of a resource or a template offers.

import { useMemo } from "preact/hooks";
import type { Resource } from "../api/types.ts";
import { count } from "../words/format.ts";
import { textOf } from "../words/names.ts";
import { mayBeBudget, type Role, roleOf, startOf } from "../words/role.ts";
import { type Definitions, readDefinitions } from "./budgets.ts";
import { type Loaded, useLoaded } from "./loaded.ts";

export interface LoadedRole extends Role {
  definitions: Loaded<Definitions>;
  /** False for a budget, and for a resource that could be one. */
  isOrdinary: boolean;
  /** The reason why `isOrdinary` is false, or "". */
  restriction: string;
}

const SOURCES_NAMED = 3;

function restrictionOf({ isBudget, sources }: Role, loading: boolean): string {
  if (!isBudget && loading) return "The dashboard is checking whether this is a budget.";
  if (!isBudget) return "Some resources could not be read, and they may use this one as a budget.";
  if (sources.length === 0) return "This is a budget.";
  const names = sources.slice(0, SOURCES_NAMED).map(({ name }) => textOf(name));
  const more = sources.length > SOURCES_NAMED ? ` and ${count(sources.length - SOURCES_NAMED)} more` : "";
  return `This is a budget of ${names.join(", ")}${more}.`;
}

export function useRole(subject: Resource, hasLeases = false, refreshes = 0): LoadedRole {
  // Any resource can name a budget. Other pages need only their own templates.
  const isCandidate = mayBeBudget(subject);
  const prefix = isCandidate ? "" : startOf(subject);
  const definitions = useLoaded((signal) => readDefinitions(prefix, signal), [prefix, refreshes]);
  const { value, loading } = definitions;
  // Without copies, only resources of the same placement can use a budget.
  const isComplete =
    value?.scope === null &&
    !value.truncated &&
    !value.unreachable.some((region) => subject.regional_copies || region === subject.placement);
  const role = useMemo(() => roleOf(subject, value?.items ?? [], isComplete), [subject, value]);
  const isAcquired = hasLeases || subject.feedback?.adaptive === true;
  const isKnown = !isCandidate || isComplete || (!loading && isAcquired);
  const isOrdinary = isKnown && !role.isBudget;
  return { ...role, definitions, isOrdinary, restriction: isOrdinary ? "" : restrictionOf(role, loading) };
}
