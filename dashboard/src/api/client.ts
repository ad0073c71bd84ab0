// API requests: adds the API key, percent-encodes paths, and throws problem responses as errors.

import { parseEscaped } from "../words/escape.ts";
import { apiKey, keyVersion, noteResponse } from "./session.ts";
import type { Problem } from "./types.ts";

/** The time for a response to begin. A node gives up sooner, so that its own error arrives first. */
export const HEADERS_MS = 20_000;
/** The time for the body, which can be large on a slow link. A node has the same bound. */
const BODY_MS = 120_000;

/** The node's base path, which is not the root if a reverse proxy serves the node under a prefix. */
const BASE = globalThis.location?.pathname.replace(/\/[^/]*$/, "") ?? "";

/** The URL at which clients reach the node. */
export const NODE_URL = (globalThis.location?.origin ?? "") + BASE;

export class ApiError extends Error {
  constructor(readonly problem: Problem) {
    super(problem.detail || problem.title);
    this.name = "ApiError";
  }

  get status(): number {
    return this.problem.status;
  }
}

const TOO_LATE = "The node did not respond in time.";
/** Replaces the server's message, which names only a scope that the key may well have for other names. */
const NOT_READABLE = "Your API key may not read this. Select the key in the header to see what it may read.";

export class TimeoutError extends Error {
  constructor() {
    super(TOO_LATE);
    this.name = "TimeoutError";
  }
}

/** Returns the user-facing message for an error. */
export function failureWords(error: unknown): string {
  if (error instanceof ApiError) return error.message;
  if (error instanceof TypeError) return "The node is unreachable.";
  // The only aborted request that is reported is a silent event stream.
  if (error instanceof DOMException && error.name === "AbortError") return TOO_LATE;
  return error instanceof Error ? error.message : String(error);
}

/** Sends a request with the API key. */
export async function send(path: string, init: RequestInit, transport = fetch): Promise<Response> {
  const [key, version] = [apiKey(), keyVersion.peek()];
  const headers = new Headers(init.headers);
  if (key) headers.set("Authorization", `Bearer ${key}`);
  const response = await transport(BASE + path, { ...init, headers, cache: "no-store" });
  noteResponse(response, version);
  return response;
}

async function problemOf(response: Response): Promise<Problem> {
  const fallback = { status: response.status, code: "", title: response.statusText, detail: "" };
  try {
    return {
      ...fallback,
      ...(parseEscaped(await response.text()) as Partial<Problem>),
      status: response.status,
    };
  } catch {
    return { ...fallback, detail: `The node returned ${response.status}.` };
  }
}

/** Throws the error of a failed response. */
export async function refuse(response: Response): Promise<never> {
  throw new ApiError(await problemOf(response));
}

interface Options {
  method?: string;
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
}

/** Waits for one step of a request, and calls `abort` if that takes longer than `ms`. */
export function within<T>(ms: number, step: Promise<T>, abort: () => void): Promise<T> {
  const timer = setTimeout(abort, ms);
  return step.finally(() => clearTimeout(timer));
}

async function bodyOf<T>(response: Response): Promise<T> {
  if (!response.ok) return refuse(response);
  return (response.status === 204 ? undefined : parseEscaped(await response.text())) as T;
}

/**
 * Sends a request, and returns the body of its response.
 *
 * Every polling loop waits for its request before it schedules the next one, so a request must end
 * even if its connection hangs.
 */
export async function call<T>(path: string, options: Options = {}): Promise<T> {
  const more: Record<string, string> = { Accept: "application/json", ...options.headers };
  const init: RequestInit = { method: options.method ?? "GET" };
  if (options.body !== undefined) {
    more["Content-Type"] = "application/json";
    init.body = JSON.stringify(options.body);
  }
  const late = new AbortController();
  const abort = () => late.abort();
  init.signal = options.signal ? AbortSignal.any([options.signal, late.signal]) : late.signal;

  try {
    const response = await within(HEADERS_MS, send(path, { ...init, headers: more }), abort);
    return await within(BODY_MS, bodyOf<T>(response), abort);
  } catch (failure) {
    const error = late.signal.aborted ? new TimeoutError() : failure;
    if (init.method === "GET" && error instanceof ApiError && error.status === 403) {
      throw new ApiError({ ...error.problem, detail: NOT_READABLE });
    }
    if (init.method === "GET" || error instanceof ApiError) throw error;
    throw new Error(`${failureWords(error)} The change may have taken effect.`);
  }
}

export function get<T>(path: string, signal?: AbortSignal): Promise<T> {
  return call<T>(path, signal ? { signal } : {});
}

type Value = string | number | undefined | null;

/** Builds a query string from the parameters that have a value. It starts with `?` unless it is empty. */
export function query(parameters: Record<string, Value | string[]>): string {
  const parts: string[] = [];
  for (const [name, value] of Object.entries(parameters)) {
    if (value === undefined || value === null || value === "") continue;
    const text = Array.isArray(value) ? value.map(encodeURIComponent).join(",") : encodeURIComponent(value);
    parts.push(`${name}=${text}`);
  }
  return parts.length ? `?${parts.join("&")}` : "";
}

export function resourcePath(name: string, rest = ""): string {
  return `/v1/resources/${encodeURIComponent(name)}${rest}`;
}

export function templatePath(name: string): string {
  return `/v1/templates/${encodeURIComponent(name)}`;
}

export function leasePath(id: string, rest = ""): string {
  return `/v1/leases/${encodeURIComponent(id)}${rest}`;
}

/** Returns a new idempotency key. `crypto.randomUUID` is not available without HTTPS. */
export function idempotencyKey(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return `dash-${Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("")}`;
}
