// Asks the server what a change of a definition would do, by a dry run, and then saves the change.

import { useState } from "preact/hooks";
import { ApiError, call, failureWords, query } from "../api/client.ts";
import type { Resource } from "../api/types.ts";
import { entryRange, entryText, lacksSeparator, leadsTo } from "../words/budgets.ts";
import { hasNull, type Patch } from "../words/form.ts";
import { withCurrency } from "../words/money.ts";
import { hasPrefix, startOf } from "../words/role.ts";
import { readDefinitions } from "./budgets.ts";
import { useLoaded } from "./loaded.ts";
import { conditionOf, lossOf, type Report, write } from "./outcome.ts";

/** The pause in typing after which a dry run starts. */
const TYPING_MS = 250;

export interface Change {
  path: string;
  /** A merge patch of `base`, or without one a new definition. */
  body: Patch;
  /** The version that the user sees. The server rejects the change if there is another. */
  base?: Resource;
}

export interface Review {
  /** The definition after the change, with the server's warnings. */
  result?: Resource;
  /** The usage that the change would discard. */
  loss?: string;
  /** The reason why the change cannot be saved. */
  error?: string;
  /** True if the reason is another version, or an existing name. */
  isConflict?: boolean;
}

export function isConflict(failure: unknown): boolean {
  return failure instanceof ApiError && failure.status === 412;
}

function requestOf({ body, base }: Change) {
  const method = base ? ("PATCH" as const) : ("PUT" as const);
  return { method, body: withCurrency(body, base?.limits), version: base?.version ?? 0 };
}

type Request = Omit<ReturnType<typeof requestOf>, "version"> & { version?: number };

/** Returns the result of a request, and the usage that it would discard. */
async function dryRun(path: string, { version, ...request }: Request, signal: AbortSignal) {
  const ask = (discard_usage?: string) =>
    call<Resource>(path + query({ dry_run: "true", discard_usage }), {
      ...request,
      headers: conditionOf(version),
      signal,
    });
  try {
    return { result: await ask(), loss: "" };
  } catch (failure) {
    const loss = lossOf(failure);
    if (!loss) throw failure;
    return { result: await ask("true"), loss };
  }
}

/** Returns true if a definition that the owner can use has a name that the entry can lead to. */
async function budgetExists(entry: string, owner: Resource, signal: AbortSignal): Promise<boolean> {
  const { items } = await readDefinitions(entryRange(entry).start, signal);
  return items.some(
    (budget) =>
      (budget.placement === owner.placement || budget.regional_copies) &&
      leadsTo(entry, { start: startOf(budget), isPrefix: hasPrefix(budget) }),
  );
}

/**
 * Returns a budget that the change adds, but that does not exist. The server only warns of that, so that files
 * apply in any order. It also warns of budgets that exist, such as those of a resource without prices. It
 * does not warn of `tenant{lane}` while there is an override such as `tenant:acme`.
 */
async function missingBudget(result: Resource, base: Resource | undefined, signal: AbortSignal) {
  const entriesOf = (of?: Resource) => [...(of?.budgets ?? []), ...(of?.shadow_budgets ?? [])];
  for (const entry of entriesOf(result).filter((each) => !entriesOf(base).includes(each))) {
    const isSuspect = lacksSeparator(entry) || result.warnings?.some((warning) => warning.includes(entry));
    if (isSuspect && !(await budgetExists(entry, result, signal))) return entry;
  }
  return undefined;
}

export async function review(change: Change, signal = new AbortController().signal): Promise<Review> {
  const { path, base } = change;
  try {
    let { result, loss } = await dryRun(path, requestOf(change), signal);
    // A patch removes a limit or a ceiling without reporting its usage. A put of the same result reports it.
    if ([change.body.limits, change.body.lanes].some(hasNull))
      ({ loss } = await dryRun(path, { method: "PUT", body: withCurrency(result) }, signal));
    const missing = await missingBudget(result, base, signal);
    if (!missing) return { result, loss };
    return {
      error: `The budget ${entryText(missing)} does not exist in the placement ${result.placement}. Check its spelling, or create it first.`,
    };
  } catch (failure) {
    if (failure instanceof ApiError) return { error: failureWords(failure), isConflict: isConflict(failure) };
    return { error: "The node did not respond, so the change could not be checked. Nothing was changed." };
  }
}

function keyOf(change: Change | null): string {
  return JSON.stringify(change && [change.path, change.body, change.base?.version]);
}

/** Reviews a change once the user stops typing. Returns null without a change, and until its review is done. */
export function useReview(change: Change | null, delayMs = TYPING_MS): Review | null {
  const key = keyOf(change);
  const { value } = useLoaded(
    async (signal) => {
      await new Promise((resume) => setTimeout(resume, delayMs));
      return { key, review: change && !signal.aborted ? await review(change, signal) : null };
    },
    [key],
  );
  return value?.key === key ? value.review : null;
}

/** Reviews a change again and saves it, with the user's consent to any loss. Returns the reason for a failure. */
async function send(change: Change, report: Report<Resource>): Promise<Review | null> {
  let found: Review = {};
  const check = async () => {
    found = await review(change);
    if (found.error) throw new Error(found.error);
    return found.loss;
  };
  try {
    await write(change.path, { ...requestOf(change), ...report, check });
    return null;
  } catch (failure) {
    return { isConflict: isConflict(failure), ...found, error: failureWords(failure) };
  }
}

/** Reviews a change and offers to save it. A failure to save replaces the review, until the next edit. */
export function useSave(change: Change | null) {
  const reviewed = useReview(change);
  const [busy, setBusy] = useState(false);
  const [failed, setFailed] = useState<{ key: string; review: Review } | null>(null);
  const key = keyOf(change);

  /** Returns true once the change is saved. */
  const save = async (report: Report<Resource>): Promise<boolean> => {
    if (!change || busy) return false;
    setBusy(true);
    setFailed(null);
    const failure = await send(change, report);
    setFailed(failure && { key, review: failure });
    setBusy(false);
    return failure === null;
  };
  return { review: failed?.key === key ? failed.review : reviewed, busy, save };
}
