/** The parts of undici's dispatcher API that this package uses. Node.js 20 to 26 have undici 5 to 8. */

import type { Fetch } from "../fetch.js";

export interface Dispatcher {
  dispatch(options: DispatchOptions, handler: Handler): boolean;
}

export interface DispatchOptions {
  origin?: string | URL;
  path: string;
  method: string;
  /** A record, a list of alternating names and values, or an iterable of pairs. */
  headers?: object | null | undefined;
  body?: unknown;
  upgrade?: unknown;
}

export type RawHeaders = (Buffer | string)[];
export type ParsedHeaders = Record<string, string | string[]>;

export interface Controller {
  abort(reason: unknown): void;
  pause(): void;
  resume(): void;
}

/** The callbacks of a request. undici 6 knows only the first set, undici 8 only the second, and undici 7 both. */
export interface Handler {
  onConnect?(abort: Controller["abort"]): void;
  onHeaders?(status: number, headers: RawHeaders, resume: () => void, statusText: string): unknown;
  onData?(chunk: Buffer): unknown;
  onComplete?(trailers: RawHeaders): void;
  onError?(error: unknown): void;

  onRequestStart?(controller: Controller, context: object): void;
  onResponseStart?(controller: Controller, status: number, headers: ParsedHeaders, statusText: string): void;
  onResponseData?(controller: Controller, chunk: Buffer): void;
  onResponseEnd?(controller: Controller, trailers: ParsedHeaders): void;
  onResponseError?(controller: Controller, error: unknown): void;
}

/** The installed entry of one URL. */
export interface Limited {
  /** Runs the request through its layer, which sends it with `send`. */
  limit(send: Fetch, init: RequestInit): Promise<Response>;
  /** Logs the error of a request that cannot be limited. Undefined if such a request may pass. */
  onEscape: ((message: string) => void) | undefined;
}

export type Find = (url: string) => Limited | undefined;

/** Returns the URL of a request, unless it opens a tunnel or a WebSocket. */
export function targetOf({ origin, path, method, upgrade }: DispatchOptions): string | undefined {
  if (upgrade || method === "CONNECT" || typeof path !== "string") return undefined;
  // A request to a forward proxy has the whole URL as its path.
  return path.startsWith("/") ? String(origin).replace(/\/$/, "") + path : path;
}
