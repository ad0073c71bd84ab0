/** The application of the differential test. It runs its steps concurrently, and prints their results. */

import { createHash } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { RateQueue } from "../src/index.js";

export interface Setup {
  node: string;
  provider: string;
  resource: string;
  /** In order: `install`, `earlier` for an `install` after the program has kept its `fetch`, or a function of `versions/instrument.mjs`. */
  hooks: string[];
  /** The URL of `sdks.js`, whose location decides the versions of the SDKs. */
  sdks: string;
}

type Step = (base: string) => Promise<unknown>;

const setup: Setup = JSON.parse(process.argv[2] ?? "");
const rq = new RateQueue({ url: setup.node });
let within = (_: number, step: () => Promise<unknown>) => step();
for (const hook of setup.hooks) {
  const kept = globalThis.fetch;
  if (["install", "earlier"].includes(hook)) rq.install({ [`${setup.provider}/limited`]: setup.resource });
  else within = (await import(new URL("../../test/versions/instrument.mjs", import.meta.url).href))[hook]();
  if (hook === "earlier") globalThis.fetch = kept;
}
const { SDKS, chat }: typeof import("./sdks.js") = await import(setup.sdks);
const CHAT = "/v1/chat/completions";
const post = { method: "POST", headers: { "X-Gateway-Key": "a" }, body: JSON.stringify(chat) };

async function seen(pending: Response | Promise<Response>) {
  const response = await pending;
  const { status, statusText, ok, url, redirected, type, headers, bodyUsed } = response;
  const body = createHash("sha256")
    .update(await response.text())
    .digest("hex");
  return { status, statusText, ok, url, redirected, type, headers: [...headers], bodyUsed, body };
}

/** Changes the arguments after the call, as a loop that reuses them does. */
function reused<T extends BodyInit>(body: T, change: (body: T) => void, headers: HeadersInit): Step {
  return (base) => {
    const url = new URL(`${base}/plain?page=1`);
    const response = fetch(url, { method: "POST", headers, body });
    url.searchParams.set("page", "2");
    if (headers instanceof Headers) headers.set("X-Page", "2");
    else Object.assign(headers, Array.isArray(headers) ? [["X-Page", "2"]] : { "X-Page": "2" });
    change(body);
    return seen(response);
  };
}

function aborted(path: string): Step {
  return async (base) => {
    const abort = new AbortController();
    const reader = (await fetch(base + path, { signal: abort.signal })).body?.getReader();
    await sleep(100);
    abort.abort();
    return reader?.read();
  };
}

const form = new FormData();
form.set("file", new File(["RIFF"], "a.wav", { type: "audio/wav" }));
const steps: Record<string, Step> = {
  request: (base) => seen(fetch(new Request(base + CHAT, post))),
  "request-as-init": (base) => seen(fetch(`${base}/plain`, new Request(base, post))),
  "inherited-init": (base) => seen(fetch(base + CHAT, Object.create(post))),
  upload: (base) =>
    seen(fetch(`${base}/plain`, { ...post, body: new Blob(["a"]).stream(), duplex: "half" } as RequestInit)),
  buffer: reused(Buffer.from("one"), (body) => body.fill(0), { "X-Page": "1" }),
  query: reused(new URLSearchParams("a=1"), (body) => body.set("a", "2"), new Headers({ "X-Page": "1" })),
  form: reused(form, (body) => body.delete("file"), [["X-Page", "1"]]),
  head: (base) => seen(fetch(`${base}/plain`, { method: "HEAD" })),
  manual: (base) => seen(fetch(`${base}/redirect`, { redirect: "manual" })),
  clone: async (base) => {
    const response = await fetch(`${base}/redirect`);
    return [await seen(response.clone()), await seen(response)];
  },
  byob: async (base) => {
    const reader = (await fetch(`${base}/plain`)).body?.getReader({ mode: "byob" });
    return [await reader?.read(new Uint8Array(64)), await reader?.read(new Uint8Array(64))];
  },
  "abort-open": aborted("/open"),
  "abort-complete": aborted("/plain"),
  "abort-before": (base) => fetch(`${base}/plain`, { signal: AbortSignal.abort() }),
  invalid: (base) => fetch(`${base}/plain`, { body: "a GET has none" }),
  unlimited: (base) => seen(fetch(base.replace("/limited", "/other") + CHAT, post)),
  nested: (base) =>
    seen((setup.hooks.includes("install") ? rq.fetch(setup.resource) : fetch)(`${base}/plain`)),
};
// msw itself drops headers that `init` inherits.
if (setup.hooks.includes("msw")) for (const name of ["request-as-init", "inherited-init"]) delete steps[name];
for (const path of ["plain", "empty", "gzip", "large", "redirect", "error", "cut", "reset"]) {
  steps[path] = (base) => seen(fetch(`${base}/${path}`));
}
for (const [name, generate] of Object.entries(SDKS)) {
  steps[`sdk-${name}`] = (base) => generate(undefined, base, false);
  steps[`sdk-${name}-stream`] = (base) => generate(undefined, base, true);
  steps[`rejected-${name}`] = (base) => generate(undefined, `${base}/error`, false);
}

const results: Record<string, unknown> = {};
for (const [number, [name, step]] of Object.entries(steps).entries()) {
  results[name] = "never settled";
  void within(number, () => step(`${setup.provider}/limited/${name}`))
    .catch((error) => ({
      thrown: [error.constructor.name, error.name, error.message, error.status, error.cause?.code],
    }))
    .then((result) => (results[name] = result));
}
process.once("beforeExit", () => console.log(JSON.stringify(results)));
