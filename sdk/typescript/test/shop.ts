/** A priced resource whose tenants each have a cap, and a provider that a test scripts. */

import { randomUUID } from "node:crypto";
import type { IncomingHttpHeaders, ServerResponse } from "node:http";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";
import type { Fetch, Resource } from "../src/index.js";
import { connect, serve, usedWhenIdle } from "./harness.js";

/** In millionths: 1 for an input token and 10 for an output token. */
export const PRICES = { input: 1e6, cache_read: 1e6, output: 1e7 };
export const CAP = 100_000;
export const CHAT = "/v1/chat/completions";
/** A response that costs `ONE_CALL`. */
export const COMPLETION = { model: "m-2026", usage: { prompt_tokens: 10, completion_tokens: 20 } };
export const ONE_CALL = 210;

/** Returns a request whose prompt has 10 tokens. */
export function post(fields: object = {}, headers: Record<string, string> = {}) {
  const body = { model: "m", messages: [{ role: "user", content: "abcd".repeat(10) }], ...fields };
  const type = { "content-type": "application/json" };
  return { method: "POST", headers: { ...type, ...headers }, body: JSON.stringify(body) };
}

export function json(response: ServerResponse, body: object = COMPLETION): void {
  response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(body));
}

/** Starts a stream, and leaves it open. */
export function stream(response: ServerResponse, ...events: object[]): void {
  const body = events.map((event) => `data: ${JSON.stringify(event)}\n\n`).join("");
  response.writeHead(200, { "content-type": "text/event-stream" }).write(body);
}

/** Reads a whole response. Returns its status, and the message if it is an error of RateQueue. */
export async function outcome(sent: ReturnType<Fetch>): Promise<string> {
  const response = await sent;
  const body = await response.text();
  return response.headers.has("ratequeue-error") ? `${response.status} ${body}` : `${response.status}`;
}

export async function openShop(t: TestContext, node: string, settings: Partial<Resource> = {}) {
  const { rq, warnings } = connect(t, node);
  const name = randomUUID().slice(0, 8);
  const cap = { kind: "rate", quota: CAP, period: "month", cost: "spend" };
  await rq.templates.put(name, { match: `${name}:*`, limits: { cap } });
  const definition: Resource = {
    limits: { slots: { kind: "concurrency", quota: 200 } },
    prices: PRICES,
    budgets: [`${name}:{lane}`],
    usage_days: 2,
    ...settings,
  };
  await rq.resources.put(name, definition);

  const provider = {
    requests: [] as { headers: IncomingHttpHeaders; body: string }[],
    respond: (response: ServerResponse): unknown => json(response),
  };
  const url = await serve(t, async (request, response) => {
    provider.requests.push({ headers: request.headers, body: await text(request) });
    provider.respond(response);
  });
  const spent = async (tenant = "acme") => {
    await usedWhenIdle(rq, name);
    return (await rq.resources.usage(`${name}:${tenant}`)).limits.cap?.used;
  };
  /** Returns the month's usage of each resource whose name starts with `name`, and of each lane. */
  const rows = async () => {
    await usedWhenIdle(rq, name);
    const all = [];
    for await (const row of rq.dailyUsage({ prefix: name, period: "month" })) all.push(row);
    return all;
  };
  const invoice = async () => {
    const all = await rows();
    const estimated = all.reduce((sum, row) => sum + (row.estimated_spend ?? 0), 0);
    return { measured: all.reduce((sum, row) => sum + (row.spend ?? 0), 0) - estimated, estimated };
  };
  return { rq, warnings, name, definition, provider, url, spent, rows, invoice };
}
