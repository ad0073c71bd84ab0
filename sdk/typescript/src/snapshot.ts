/** `fetch` reads its arguments at once, so an application may change or reuse them while its request waits. */

/** The options of `fetch`. They may be inherited, as when `init` is itself a `Request`. */
const OPTIONS =
  "method headers body signal redirect duplex cache credentials integrity keepalive mode referrer referrerPolicy dispatcher".split(
    " ",
  );

/** Returns a copy of `init` that later changes do not affect. Each part keeps its type. */
export function snapshot(given: RequestInit): RequestInit {
  const init = { ...given };
  for (const name of OPTIONS) if (name in given) Reflect.set(init, name, Reflect.get(given, name));
  if (init.headers) init.headers = copyOfHeaders(init.headers);
  if (init.body && typeof init.body === "object") init.body = copyOfBody(init.body);
  return init;
}

function copyOfHeaders(headers: HeadersInit): HeadersInit {
  if (Array.isArray(headers)) return headers.map((pair) => [...pair] as typeof pair);
  return Symbol.iterator in Object(headers) ? new Headers(headers) : { ...headers };
}

function copyOfBody(body: BodyInit): BodyInit {
  // `Buffer` overrides `slice` with one that does not copy.
  if (body instanceof Uint8Array) return Uint8Array.prototype.slice.call(body);
  if (body instanceof ArrayBuffer || ArrayBuffer.isView(body)) return structuredClone(body);
  if (body instanceof URLSearchParams) return new URLSearchParams(body);
  if (!(body instanceof FormData)) return body;
  const form = new FormData();
  for (const [name, value] of body) form.append(name, value);
  return form;
}
