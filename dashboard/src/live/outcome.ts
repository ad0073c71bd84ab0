// Sends writes, and keeps the result of the last one for display.

import { signal } from "@preact/signals";
import { ApiError, call, idempotencyKey } from "../api/client.ts";
import { pageOf, parseRoute } from "../router.ts";

interface Outcome {
  /** The page that shows it. Opening another page clears it. */
  page: string;
  message: string;
  warnings: string[];
}

export const outcome = signal<Outcome | null>(null);

interface DiscardPrompt {
  /** The server's description of what would be lost. */
  detail: string;
  answer: (isConfirmed: boolean) => void;
}

/** Set while a write waits for the user's consent to discard usage. */
export const discardPrompt = signal<DiscardPrompt | null>(null);

/** Sends a request. If it would discard usage, asks the user, and repeats it with their consent. */
async function withConsent<T>(send: (query: string) => Promise<T>): Promise<T> {
  try {
    return await send("");
  } catch (failure) {
    if (!(failure instanceof ApiError && failure.problem.code === "usage-would-be-lost")) throw failure;
    const isConfirmed = await new Promise<boolean>((answer) => {
      discardPrompt.value = { detail: failure.message, answer };
    });
    discardPrompt.value = null;
    if (!isConfirmed) throw new Error("Nothing was changed.");
    return send("?discard_usage=true");
  }
}

interface Write<T> {
  method: "PUT" | "PATCH" | "POST" | "DELETE";
  body?: unknown;
  /** The version that the resource must have, or 0 if it must not exist. */
  version?: number;
  message: string | ((result: T) => string);
  /** A warning to show in addition to the server's. */
  warning?: string | undefined;
  /** The page to open afterwards. */
  href?: string;
}

/** Sends a write, and shows its result with the server's warnings. The caller shows an error. */
export async function write<T>(path: string, request: Write<T>): Promise<void> {
  const { method, body, version, message, warning, href } = request;
  const headers: Record<string, string> = {};
  if (version === 0) headers["If-None-Match"] = "*";
  else if (version) headers["If-Match"] = `"${version}"`;

  outcome.value = null;
  const result = await withConsent((query) =>
    call<T & ({ warnings?: string[] } | undefined)>(path + query, {
      method,
      body,
      headers: { ...headers, "Idempotency-Key": idempotencyKey() },
    }),
  );
  if (href) location.hash = href;
  outcome.value = {
    page: pageOf(parseRoute(location.hash)),
    message: typeof message === "string" ? message : message(result),
    warnings: [...(warning ? [warning] : []), ...(result?.warnings ?? [])],
  };
}
