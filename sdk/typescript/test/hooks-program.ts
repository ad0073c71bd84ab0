/**
 * Acquires while a library hooks `node:http`, and prints what that library has seen.
 *
 * The arguments are the library, `before` or `after` the import of the client, the client's file and a URL.
 */

import { createRequire, syncBuiltinESMExports } from "node:module";
import { parsesDuring } from "./parses.js";

const require = createRequire(import.meta.url);
const [library = "", order, file = "", url = ""] = process.argv.slice(2);
const isCommonJs = !file.startsWith("file:");
const LEASE = { id: "mock.1", resource: "r", state: "held", expires_in_ms: 60_000 };
const replyTo = (path: string) => (path.endsWith("/acquire") ? LEASE : { ...LEASE, state: "released" });

interface Hook {
  /** The paths of the requests so far. */
  paths(): string[];
  stop(): void;
}

const LIBRARIES: Record<string, () => Hook> = {
  msw() {
    const { http, HttpResponse }: typeof import("msw") = require("msw");
    const { setupServer }: typeof import("msw/node") = require("msw/node");
    const paths: string[] = [];
    const handler = http.post(`${url}/*`, ({ request }) => {
      paths.push(new URL(request.url).pathname);
      return HttpResponse.json(replyTo(request.url));
    });
    const server = setupServer(handler);
    server.listen({ onUnhandledRequest: "error" });
    return { paths: () => paths, stop: () => server.close() };
  },
  nock() {
    const nock: typeof import("nock") = require("nock");
    const paths: string[] = [];
    nock.disableNetConnect();
    nock(url)
      .persist()
      .post(/./)
      .reply(200, (path) => {
        paths.push(path);
        return replyTo(path);
      });
    return { paths: () => paths, stop: () => nock.restore() };
  },
  opentelemetry() {
    const tracing: typeof import("@opentelemetry/sdk-trace-node") = require("@opentelemetry/sdk-trace-node");
    const hooks: typeof import("@opentelemetry/instrumentation-http") = require("@opentelemetry/instrumentation-http");
    const exporter = new tracing.InMemorySpanExporter();
    new tracing.NodeTracerProvider({
      spanProcessors: [new tracing.SimpleSpanProcessor(exporter)],
    }).register();
    const instrumentation = new hooks.HttpInstrumentation();
    // It patches a module when that is required.
    for (const name of ["node:http", "node:https"]) require(name);
    const paths = () =>
      exporter.getFinishedSpans().map((span) => new URL(`${span.attributes["url.full"]}`).pathname);
    return { paths, stop: () => instrumentation.disable() };
  },
};

/** Runs a change to `node:http`, which an ES module sees only after a sync. */
function patch<T>(change: () => T): T {
  const result = change();
  if (!isCommonJs) syncBuiltinESMExports();
  return result;
}

const start = () => patch(LIBRARIES[library] as () => Hook);
let hook = order === "before" ? start() : undefined;
const { RateQueue }: typeof import("../src/index.js") = isCommonJs ? require(file) : await import(file);
const rq = new RateQueue({ url });
async function acquireTwice(): Promise<void> {
  for (let n = 0; n < 2; n++) await rq.acquire("r", () => {});
}

if (!hook) await acquireTwice();
hook ??= start();
await acquireTwice();
patch(hook.stop);
await acquireTwice();
// A new client, because the sockets that were opened under a hook stay with `node:http`.
const later = new RateQueue({ url });
await later.acquire("r", () => {});
const parsesAfterStop = await parsesDuring(() => later.acquire("r", () => {}));
console.log(JSON.stringify({ seen: hook.paths().map((path) => path.split("/").pop()), parsesAfterStop }));
