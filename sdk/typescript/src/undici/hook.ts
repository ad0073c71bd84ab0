/**
 * Puts a hook before undici's global dispatcher, and keeps it there when the program sets another one.
 *
 * All copies of undici in a process find that dispatcher in a property of `globalThis`. The property cannot have a
 * setter, so a change goes unnoticed. But `fetch` reads the global origin just before it reads the dispatcher,
 * and a getter on that property restores the hook in time. If that ever fails, `guard.ts` fails the request.
 */

import { processWide } from "../process-wide.js";
import type { Dispatcher, DispatchOptions, Handler } from "./types.js";

/** undici 8 reads the second. */
const SLOTS = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`));
const ORIGIN = Symbol.for("undici.globalOrigin.1");
/** The methods that send through `this.dispatch`. Any other may use private fields, which a `Proxy` lacks. */
const SENDING = new Set<unknown>(["constructor", "request", "stream", "pipeline"]);

type Intercept = (dispatcher: Dispatcher, options: DispatchOptions, handler: Handler) => boolean;

const slots = globalThis as unknown as Record<symbol, Dispatcher | undefined>;

const state = processWide("hook", () => ({
  intercept: undefined as Intercept | undefined,
  isSuspended: false,
  hooks: new WeakMap<Dispatcher, Dispatcher>(),
  /** The dispatcher behind each hook. */
  dispatchers: new WeakMap<Dispatcher, Dispatcher>(),
}));

export function isHooked(): boolean {
  return state.intercept !== undefined;
}

/** Gives every request of the global dispatcher to `intercept`. Returns a function that ends this. */
export function startHook(intercept: Intercept): () => void {
  // Node.js loads undici, and creates its dispatcher, on first use.
  void globalThis.Headers;
  state.intercept = intercept;
  restoreHook();
  const unwatch = beforeEachFetch(restoreHook);
  return () => {
    unwatch();
    state.intercept = undefined;
    removeHook();
  };
}

/** Hooks the dispatchers that the program has set since the last call. */
export function restoreHook(): void {
  if (!state.intercept || state.isSuspended) return;
  for (const slot of SLOTS) {
    const found = slots[slot];
    if (found && !state.dispatchers.has(found))
      Reflect.set(slots, slot, state.hooks.get(found) ?? hookOf(found));
  }
}

/** Calls `send` while the program's own dispatcher is the global one. A `fetch` keeps that for its redirects. */
export function withoutHook<T>(send: () => T): T {
  if (state.isSuspended) return send();
  state.isSuspended = true;
  removeHook();
  try {
    return send();
  } finally {
    state.isSuspended = false;
    restoreHook();
  }
}

function removeHook(): void {
  for (const slot of SLOTS) {
    const found = slots[slot];
    const dispatcher = found && state.dispatchers.get(found);
    if (dispatcher) Reflect.set(slots, slot, dispatcher);
  }
}

function hookOf(dispatcher: Dispatcher): Dispatcher {
  const dispatch: Dispatcher["dispatch"] = (options, handler) => {
    // A layer sends through a dispatcher that is built on this hook. A new hook takes over, and misses the retries.
    if (state.isSuspended && state.hooks.get(dispatcher) === hook) state.hooks.delete(dispatcher);
    // A global dispatcher that the program has built on a former hook has its own hook, and one of the two is enough.
    return state.intercept && SLOTS.some((slot) => slots[slot] === hook)
      ? state.intercept(dispatcher, options, handler)
      : dispatcher.dispatch(options, handler);
  };
  const hook: Dispatcher = new Proxy(dispatcher, {
    get(target, name) {
      if (name === "dispatch") return dispatch;
      const value: unknown = Reflect.get(target, name);
      return typeof value === "function" && !SENDING.has(name) ? value.bind(target) : value;
    },
  });
  state.hooks.set(dispatcher, hook);
  state.dispatchers.set(hook, dispatcher);
  return hook;
}

/** Returns a function that removes the callback. undici's `setGlobalOrigin` removes it too. */
function beforeEachFetch(callback: () => void): () => void {
  const get = () => void callback();
  const set = (value: unknown) => Reflect.defineProperty(globalThis, ORIGIN, { value, writable: true });
  if (!(ORIGIN in globalThis)) Reflect.defineProperty(globalThis, ORIGIN, { configurable: true, get, set });
  return () => {
    if (Object.getOwnPropertyDescriptor(globalThis, ORIGIN)?.get === get)
      Reflect.deleteProperty(globalThis, ORIGIN);
  };
}
