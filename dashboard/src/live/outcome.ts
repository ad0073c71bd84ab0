// Sends writes, and keeps the result of the last one for display.

import { signal } from "@preact/signals";
import { ApiError, call, failureWords, idempotencyKey, query } from "../api/client.ts";
import { pageOf, parseRoute } from "../router.ts";

interface Outcome {
  /** The page that shows it. Opening another page clears it. */
  page: string;
  message: string;
  warnings: string[];
}

export const outcome = signal<Outcome | null>(null);

/** The number of writes that are on their way from a page that the user has left. */
export const writesLeftBehind = signal(0);

interface DiscardPrompt {
  /** The server's description of what would be lost. */
  detail: string;
  answer: (isConfirmed: boolean) => void;
}

/** Set while a write waits for the user's consent to discard usage. */
export const discardPrompt = signal<DiscardPrompt | null>(null);

/** Returns the description of the usage that a rejected request would discard, or "" for any other failure. */
export function lossOf(failure: unknown): string {
  const isLoss = failure instanceof ApiError && failure.problem.code === "usage-would-be-lost";
  // The server's remedy is for programs.
  return isLoss ? failure.message.replace(/ To do that, .*/s, "") : "";
}

/** Asks the user for their consent to a loss, and throws if they decline. */
async function confirmDiscard(detail: string): Promise<void> {
  const isConfirmed = await new Promise<boolean>((answer) => {
    discardPrompt.value = { detail, answer };
  });
  discardPrompt.value = null;
  if (!isConfirmed) throw new Error("Nothing was changed.");
}

/** Sends a request. If it would discard usage, asks the user, and repeats it with their consent. */
async function withConsent<T>(send: (discardsUsage: boolean) => Promise<T>): Promise<T> {
  try {
    return await send(false);
  } catch (failure) {
    if (!lossOf(failure)) throw failure;
    await confirmDiscard(lossOf(failure));
    return send(true);
  }
}

export interface Report<T> {
  message: string | ((result: T) => string);
  /** The page to open afterwards. */
  href?: string;
}

interface Write<T> extends Report<T> {
  method: "PUT" | "PATCH" | "POST" | "DELETE";
  body?: unknown;
  parameters?: Record<string, string>;
  /** The version that the resource must have, or 0 if it must not exist. */
  version?: number;
  /** Runs first. It throws to stop the write, or returns a loss that the server would not report. */
  check?: () => Promise<string | undefined>;
}

/** Returns the headers that require a version, or with 0 that the name does not exist. */
export function conditionOf(version: number | undefined): Record<string, string> {
  if (version === 0) return { "If-None-Match": "*" };
  return version ? { "If-Match": `"${version}"` } : {};
}

const currentPage = () => pageOf(parseRoute(location.hash));

/**
 * Sends a write, and shows its result with the server's warnings. The caller shows an error. If the user has
 * left the page meanwhile, they stay where they are, and get the result or the error there.
 */
export async function write<T>(path: string, request: Write<T>): Promise<void> {
  const { method, body, parameters, version, check, message, href } = request;
  const page = currentPage();
  let hasLeft = false;
  const watch = () => {
    if (hasLeft || currentPage() === page) return;
    hasLeft = true;
    writesLeftBehind.value += 1;
  };
  const show = (message: string, warnings: string[]) => {
    outcome.value = { page: currentPage(), message, warnings };
  };
  outcome.value = null;
  addEventListener("hashchange", watch);
  try {
    const loss = await check?.();
    if (loss) await confirmDiscard(loss);
    const result = await withConsent((isConfirmed) =>
      call<T & ({ warnings?: string[] } | undefined)>(
        path + query({ ...parameters, discard_usage: isConfirmed || loss ? "true" : "" }),
        { method, body, headers: { ...conditionOf(version), "Idempotency-Key": idempotencyKey() } },
      ),
    );
    if (href && !hasLeft) location.hash = href;
    show(typeof message === "string" ? message : message(result), result?.warnings ?? []);
  } catch (failure) {
    if (hasLeft) show("The change that you sent earlier has failed.", [failureWords(failure)]);
    throw failure;
  } finally {
    removeEventListener("hashchange", watch);
    if (hasLeft) writesLeftBehind.value -= 1;
  }
}
