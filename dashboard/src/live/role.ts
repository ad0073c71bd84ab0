// Reads the definitions that decide which controls the page of a resource or a template offers.

import { useMemo } from "preact/hooks";
import type { Resource } from "../api/types.ts";
import { mayBeBudget, type Role, roleOf, startOf } from "../words/role.ts";
import { type Definitions, readDefinitions } from "./budgets.ts";
import { type Loaded, useLoaded } from "./loaded.ts";

export interface LoadedRole extends Role {
  definitions: Loaded<Definitions>;
  /** False for a budget, and for a resource that could be one. */
  isOrdinary: boolean;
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
  return { ...role, definitions, isOrdinary: isKnown && !role.isBudget };
}
