/** The choice of a request's resource and profile: functions, other addresses of a provider, and token limits. */

import "./clock.js";
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ConfigurationError, type Fetch, type Resource, type ResourceFunction } from "../src/index.js";
import { detect } from "../src/providers/profile.js";
import { checkPrefix, UrlTable } from "../src/url-table.js";
import { conformance, connect, NOWHERE, setEnvironment, startNode, usedWhenIdle } from "./harness.js";
import { CHAT, COMPLETION, outcome, post } from "./shop.js";

const cases = conformance<{
  models: { method?: string; url: string; user_agent?: string; body: string; model: string | null }[];
  token_limits: (Resource & {
    name: string;
    url: string;
    body: string;
    resource: string;
    provider: string | null;
  })[];
  install: {
    name: string;
    table: Record<string, string | null>;
    env?: Record<string, string>;
    url: string;
    entry: string | null;
    provider?: string;
  }[];
}>("provider_cases.json");

const node = await startNode();
const calls = { kind: "rate", quota: 1000, window_ms: 3_600_000, cost: "one" };
/** Stands in for every host, so that no request leaves the process. */
const respond: Fetch = async () => Response.json(COMPLETION);

/** Returns a client, and options that record the resources of its leases. Any name below `prefix` exists. */
async function setUp(t: TestContext, prefix: string, limits: Resource["limits"] = { calls }) {
  const { rq, warnings } = connect(t, node.url);
  await rq.templates.put(prefix, { match: `${prefix}/*`, limits });
  const leased: string[] = [];
  const fetch = t.mock.fn(respond);
  const onRelease = ({ resource }: { resource: string }) => leased.push(resource.slice(prefix.length + 1));
  return { rq, warnings, leased, sent: fetch.mock, options: { fetch, onRelease } };
}

test("the model that fills a name", async (t) => {
  const { rq, warnings, leased, options } = await setUp(t, "models");
  const send = rq.fetch("models/{model}", options);
  for (const { method = "POST", url, user_agent = "", body, model } of cases.models) {
    const headers = { "content-type": "application/json", "user-agent": user_agent };
    assert.equal(await outcome(send(url, { method, headers, body: body || null })), "200", url);
    assert.deepEqual(leased.splice(0), model === null ? [] : [model], url);
  }
  assert.deepEqual(warnings, []);
});

for (const [n, { name, url, body, resource, limits, provider }] of cases.token_limits.entries()) {
  test(`a load of 1 against tokens: ${name}`, async (t) => {
    const { rq, leased, sent, options } = await setUp(t, `tokens${n}`, limits);
    const usages: object[] = [];
    const send = rq.fetch(`tokens${n}/${resource}`, options);
    // The first request creates its resource, and the second finds a copy of it.
    for (const _ of [1, 2]) {
      const request = () => send(url, { method: "POST", body });
      const result = await outcome(rq.options({ onRelease: ({ usage }) => usages.push(usage) }, request));
      assert.match(result, provider === null ? /^400 .*option provider/ : /^200$/);
    }
    const expected = provider === "http" ? {} : { input: 10, output: 20 };
    assert.deepEqual(usages, provider === null ? [] : [expected, expected]);
    assert.deepEqual([leased.length, sent.callCount()], [usages.length, usages.length]);
    const used = await usedWhenIdle(rq, `tokens${n}/${resource.replace("{model}", "m")}`);
    if (provider === null) assert.deepEqual(Object.values(used), [0]);
  });
}

for (const { name, table: entries, env = {}, url, entry, provider } of cases.install) {
  test(`install: ${name}`, (t) => {
    const table = new UrlTable<string | null>();
    table.add(new Map(Object.entries(entries).map(([prefix, resource]) => [checkPrefix(prefix), resource])));
    setEnvironment(t, env);
    const match = table.find(new URL(url));
    assert.equal(match?.entry ?? null, entry);
    if (entry) assert.equal(detect(new URL(url), { derived: match?.derived }), provider);
  });
}

test("install follows a region, and a variable that is set later, unless they are exempt", async (t) => {
  const { rq, leased, options } = await setUp(t, "sites");
  const inner = t.mock.method(globalThis, "fetch", respond);
  const table = { "https://api.openai.com": "sites/{model}", "https://us.api.openai.com": null };
  using _ = rq.install(table, { onRelease: options.onRelease });
  setEnvironment(t, { OPENAI_BASE_URL: `${NOWHERE}/v1` });
  // Only OpenAI's profile knows that this path generates.
  const urls = [
    `https://eu.api.openai.com${CHAT}`,
    `https://us.api.openai.com${CHAT}`,
    `${NOWHERE}/v1/threads/runs`,
  ];
  for (const [n, url] of urls.entries()) await outcome(fetch(url, post({ model: ["eu", "us"][n] })));
  assert.deepEqual(leased, ["eu", "unknown"]);
  assert.deepEqual(
    inner.mock.calls.map((call) => call.arguments[0]),
    urls,
  );
});

test("a function gets the parsed request, and may return undefined but no promise", async (t) => {
  const { rq, leased, sent, options } = await setUp(t, "chosen");
  const choose: ResourceFunction = ({ method, url, body }) =>
    method === "POST" ? `chosen${url.pathname}-${(body as { user: string }).user}` : undefined;
  for (const request of [post({ user: "ann" }), { method: "PUT" }])
    assert.equal(await outcome(rq.fetch(choose, options)(`${NOWHERE}/jobs`, request)), "200");
  assert.deepEqual(leased, ["jobs-ann"]);

  const later = async () => assert.fail("thrown");
  assert.match(await outcome(rq.fetch(later as never, options)(NOWHERE)), /^400 .*Invalid/);
  assert.equal(sent.callCount(), 2);
});

test("a pool needs members that differ in their URL or their headers", async (t) => {
  const { rq, sent, options } = await setUp(t, "twins");
  const baseURL = `${NOWHERE}/v1`;
  const pool = (a: object, b: object) =>
    rq.fetch({ "twins/a": { baseURL, ...a }, "twins/b": { baseURL, ...b } }, options);
  const key = (authorization: string) => ({ headers: { authorization } });
  for (const [a, b] of [
    [{}, { baseURL: `${baseURL}/` }],
    [key("k"), { headers: { Authorization: "k" } }],
    [{ baseURL: `${baseURL}?a=1&b=2` }, { baseURL: `${baseURL}?b=2&a=1` }],
  ] as const) {
    assert.throws(() => pool(a, b), ConfigurationError);
  }
  const request = post({}, { authorization: "k" });
  assert.match(await outcome(pool({}, key("k"))(NOWHERE + CHAT, request)), /^400 .*same URL and credentials/);
  assert.equal(sent.callCount(), 0);

  for (const b of [key("other"), { baseURL: `${baseURL}?tier=2` }, { baseURL: `${baseURL}/deployments/d` }])
    assert.equal(await outcome(pool({}, b)(NOWHERE + CHAT, request)), "200");
});

test("a pool fails over with a Request object, and rejects a URL of no deployment", async (t) => {
  const { rq } = await setUp(t, "requests");
  const fetch: Fetch = async (input, init) => {
    const request = new Request(input, init);
    if (request.url.startsWith(`${NOWHERE}/down`)) throw new TypeError("fetch failed");
    return Response.json([request.url, await request.text()]);
  };
  const [down, up] = [{ baseURL: `${NOWHERE}/down` }, { baseURL: `${NOWHERE}/up` }];
  const send = rq.fetch({ "requests/down": down, "requests/up": up }, { fetch });
  const response = await send(new Request(down.baseURL + CHAT, post()));
  assert.deepEqual(await response.json(), [up.baseURL + CHAT, post().body]);
  assert.match(await outcome(send(`${NOWHERE}/v1/models`)), /^400 .*not below/);
});
