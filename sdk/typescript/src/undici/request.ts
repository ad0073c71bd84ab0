/** The requests that undici announces on its diagnostics channel, and the moment at which one is written. */

import { subscribe } from "node:diagnostics_channel";
import { type DispatchOptions, targetOf } from "./types.js";

export interface UndiciRequest extends DispatchOptions {
  aborted: boolean;
}

/**
 * Calls `callback` when the request has a connection, unless it was aborted meanwhile, which undici learns only then.
 * The request fails if `callback` throws.
 */
export function beforeWrite(request: UndiciRequest, callback: () => void): void {
  const name = "onRequestStart" in request ? "onRequestStart" : "onConnect";
  const start = Reflect.get(request, name);
  Reflect.set(request, name, (...given: unknown[]) => {
    Reflect.set(request, name, start);
    Reflect.apply(start, request, given);
    if (!request.aborted) callback();
  });
}

/** Gets the requests that undici creates during {@link Departure.watch}. */
let onCreate: ((request: UndiciRequest) => void) | undefined;
let isSubscribed = false;

/** Shows whether an aborted request was still waiting for its connection. The error of `fetch` does not. */
export class Departure {
  /** The request, until it is written. */
  #waiting: UndiciRequest | undefined;
  #isRecalled = false;

  /** Calls `send`. A request that it starts later, or without undici, can never be recalled. */
  watch<T>(url: URL, send: () => T): T {
    if (!isSubscribed)
      subscribe("undici:request:create", (message) =>
        onCreate?.((message as { request: UndiciRequest }).request),
      );
    isSubscribed = true;
    const outer = onCreate;
    onCreate = (request) => {
      outer?.(request);
      if (!targetOf(request)?.startsWith(url.origin + url.pathname)) return;
      this.#waiting = request;
      beforeWrite(request, () => {
        this.#waiting = undefined;
        if (this.#isRecalled) throw new DOMException("The request was aborted.", "AbortError");
      });
    };
    try {
      return send();
    } finally {
      onCreate = outer;
    }
  }

  /** Returns true if the request has not been written. It then never is. */
  recall(): boolean {
    // After a failure, a dispatcher may have sent a copy.
    this.#isRecalled = this.#waiting !== undefined && !this.#waiting.aborted;
    return this.#isRecalled;
  }
}
