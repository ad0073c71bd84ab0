// Reads the definitions that decide which controls the page of a resource or a template offers.

import { useMemo } from "preact/hooks";
import type { Resource } from "../api/types.ts";
import { mayBeBudget, type Role, roleOf, startOf } from "../words/role.ts";
import { type Definitions, readDefinitions } from "./budgets.ts";
import { type Loaded, useLoaded } from "./loaded.ts";

export interface LoadedRole extends Role {
  definitions: Loaded<Definitions>;
  /** False for a budget, and while that is not known yet. */
  isOrdinary: boolean;
}

export function useRole(subject: Resource, refreshes = 0): LoadedRole {
  // Any resource can name a budget. Other pages need only their own templates.
  const isCandidate = mayBeBudget(subject);
  const prefix = isCandidate ? "" : startOf(subject);
  const definitions = useLoaded((signal) => readDefinitions(prefix, signal), [prefix, refreshes]);
  const { value, loading } = definitions;
  const isComplete = value?.scope === null && !value.truncated && value.unreachable.length === 0;
  const role = useMemo(() => roleOf(subject, value?.items ?? [], isComplete), [subject, value]);
  return { ...role, definitions, isOrdinary: !role.isBudget && !(isCandidate && loading) };
}
