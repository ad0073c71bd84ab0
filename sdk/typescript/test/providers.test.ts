/** Runs the shared provider cases. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Limit, type Load, Rejected, type Resource } from "../src/index.js";
import { Attempt, type AttemptReport, type Ending } from "../src/providers/attempt.js";
import { bodyOf } from "../src/providers/body.js";
import { capped, capsOfLimits, type Tokens } from "../src/providers/caps.js";
import { inFormOfLoad } from "../src/providers/dimensions.js";
import { Estimates } from "../src/providers/estimates.js";
import { reserve } from "../src/providers/maximum.js";
import { detect, detectForTokens, formatOf, providerNamed } from "../src/providers/profile.js";
import { Endpoint } from "../src/providers/request.js";
import { rejectsUsage, UsageFilter, withUsage } from "../src/providers/stream-usage.js";
import { termsOf } from "../src/providers/terms.js";
import { shortenVectors } from "../src/providers/vectors.js";
import { rejection } from "../src/rejection.js";
import { conformance } from "./harness.js";

type Limits = Record<string, Limit>;
type Address = { name?: string; provider: string; method?: string; host?: string; path?: string };
type Reply = { status?: number; headers?: Record<string, string>; body?: string };
type Expected = Partial<
  Record<"load" | "used" | "outcome" | "retry_after_ms" | "observed" | "early" | "overloaded", unknown>
>;
type Step = Reply &
  Expected & {
    request: string;
    counted?: object;
    counted_window_ms?: number;
    times?: number;
    lane?: string;
    billed?: unknown;
    estimated_part?: object;
    spend?: number;
    earmark?: object;
    estimated?: boolean;
    path?: string;
    stream?: string;
    end?: Ending | "no_response";
  };

type Sequence = Address & { resource?: Resource; lease?: string; given?: Load; steps: Step[] };

const cases = conformance<{
  now_unix: number;
  limits: Limits;
  detect: { url: string; user_agent?: string; provider: string; for_tokens?: string }[];
  final_delays: { delay_ms: number | null; headers: object }[];
  requests: (Address & Expected & { body: string; model: string | null })[];
  usage: (Address & Reply & Expected)[];
  streams: (Address & Reply & Expected & { eof: boolean })[];
  responses: (Address & Reply & Expected & { resource?: string })[];
  caps: { name: string; limits: Limits; load: Tokens; capped: Tokens }[];
  maxima: { name: string; resources: Resource[]; maximum: number; output: number }[];
  too_large: { name: string; cost: number; capacity: number; load: Tokens; capped: Tokens }[];
  bills: (Address & Partial<Step> & { billed: unknown })[];
  exchanges: Sequence[];
  endings: Sequence[];
  acquires: (Address & { request: string; given?: Load; earmark?: object; priced_by?: string[] })[];
  usage_requests: (Address & Reply & { stream_options: object | null })[];
  usage_chunks: { event: string; hidden: boolean }[];
  usage_rejections: { status: number; body: string; resend: boolean }[];
}>("provider_cases.json");

const JSON_TYPE = { "content-type": "application/json" };
const STREAM_TYPE = { "content-type": "text/event-stream; charset=utf-8" };

const expanded = (body = "") => body.replace(/<(\d+)>/g, (_, length) => "x".repeat(Number(length)));
const label = ({ provider, name }: Address) => `${provider}: ${name}`;
/** Removes undefined members. */
const plain = (value: object) => JSON.parse(JSON.stringify(value));

function attemptOf(
  each: Address,
  body: string,
  estimates = new Estimates(),
  view?: Resource,
  resource = "r",
) {
  const provider = providerNamed(each.provider);
  const { method = "POST", host = "127.0.0.1", path = `/x${formatOf(provider)?.generate[0] ?? ""}` } = each;
  const endpoint = new Endpoint(provider, method, new URL(`http://${host}${path}`));
  const parsed = bodyOf(expanded(body));
  const [prompt, work] = [endpoint.prompt(parsed), endpoint.work(parsed)];
  const load: Load = prompt ? estimates.load(endpoint, prompt, view) : endpoint.format ? {} : 1;
  return new Attempt({ resource, endpoint, prompt, work, estimates, load, isEstimate: true });
}

/** Returns all that is reported about a response, early or not. */
function reportOf(
  each: Address & Reply & { resource?: string },
  chunks: Uint8Array[],
  ending: Ending = "eof",
) {
  const view = { limits: cases.limits };
  const attempt = attemptOf(each, "{}", undefined, undefined, each.resource);
  attempt.receive(each.status ?? 200, new Headers(each.headers), cases.now_unix * 1000);
  const early = attempt.takeEarlyTurn() ? attempt.earlyReport(view) : undefined;
  for (const chunk of chunks) attempt.meter?.push(chunk);
  attempt.finish(ending);
  const { used, feedback } = attempt.finalReport(view);
  const { outcome = "ok", retryAfterMs = null, observed = {} } = { ...early?.feedback, ...feedback };
  return { used: plain(used), outcome, retryAfterMs, observed, overloaded: attempt.isOverloaded };
}

test("every table has a runner, here or in routes.test.ts", () => {
  const tables =
    "acquires bills caps detect endings exchanges final_delays install limits maxima models now_unix requests responses streams token_limits too_large usage usage_chunks usage_rejections usage_requests";
  assert.equal(Object.keys(cases).sort().join(" "), tables);
});

test("detection", () => {
  for (const { url, user_agent: userAgent, provider, for_tokens } of cases.detect) {
    const found = [detect(new URL(url), { userAgent }), detectForTokens(new URL(url))];
    assert.deepEqual(found, [provider, for_tokens], `${url} ${userAgent}`);
  }
});

test("requests", () => {
  for (const each of cases.requests) {
    const { load, endpoint } = attemptOf(each, each.body).plan;
    const model = endpoint.model(bodyOf(expanded(each.body))) ?? null;
    assert.deepEqual([load, model], [each.load, each.model], label(each));
  }
});

test("a final response states only a short delay where an SDK would obey it", () => {
  for (const { delay_ms, headers } of cases.final_delays) {
    const response = rejection(
      providerNamed("http"),
      new Rejected("", { retryAfterMs: delay_ms ?? undefined }),
    );
    const delays = [...response.headers].filter(([name]) => name.includes("retry-after"));
    assert.deepEqual(Object.fromEntries(delays), headers);
  }
});

test("the body of an error names its budget, if it has one", async () => {
  for (const budget of ["tenant:acme", undefined]) {
    const body = await rejection(providerNamed("gemini"), new Rejected("over", { budget })).json();
    assert.deepEqual([body.budget, body.error.message], [budget, "RateQueue: over"]);
  }
});

test("a deeply nested request is estimated", () => {
  const body = `{"input":${"[".repeat(100_000)}"four"${"]".repeat(100_000)}}`;
  const { load } = attemptOf({ provider: "openai", path: "/embeddings" }, body).plan;
  assert.deepEqual(load, { input: 1, output: 0 });
});

test("usage", () => {
  for (const each of cases.usage) {
    const { used } = reportOf({ ...each, headers: JSON_TYPE }, [Buffer.from(expanded(each.body))]);
    assert.deepEqual(used, each.used, label(each));
  }
});

test("embeddings keep their usage, tier and model, wherever their chunks end", () => {
  const numbers = Array.from({ length: 300 }, (_, n) => Math.sin(n) / 10 ** (n % 9));
  const base64 = Buffer.from(new Float32Array(numbers).buffer).toString("base64");
  const usage = { prompt_tokens: 7, total_tokens: 7 };
  const vectors = [
    numbers,
    [numbers, numbers],
    base64,
    `${base64}"${base64}\\`,
    `${base64}, 1, 2, "usage": {}`,
  ];
  for (const embedding of vectors) {
    const data = [{ embedding, index: 0 }, { embedding }];
    for (const body of [
      { data, model: "m[1, 2, 3]", service_tier: "flex", usage },
      { model: "m[1, 2, 3]", usage, data, service_tier: "flex", last: [{ usage: { prompt_tokens: 1 } }] },
    ]) {
      for (const [indent, length] of [0, 2].flatMap((each) =>
        [1, 257, 1000, 1 << 20].map((n) => [each, n] as const),
      )) {
        const { plan } = attemptOf({ provider: "openai", path: "/embeddings" }, "{}");
        const attempt = new Attempt({ ...plan, isPriced: true });
        attempt.receive(200, new Headers(JSON_TYPE));
        const bytes = Buffer.from(JSON.stringify(body, null, indent));
        for (let at = 0; at < bytes.length; at += length)
          attempt.meter?.push(bytes.subarray(at, at + length));
        attempt.finish("eof");
        assert.deepEqual(
          [attempt.charge().billed, attempt.bill?.model],
          [{ input: 0, flex_input: 7 }, body.model],
        );
      }
    }
  }
  assert.ok(shortenVectors(JSON.stringify([numbers, base64])).length < 150);
});

test("streams, whole and byte by byte", () => {
  for (const each of cases.streams) {
    const bytes = Buffer.from(expanded(each.body));
    for (const chunks of [[bytes], [...bytes].map((byte) => Uint8Array.of(byte))]) {
      const report = reportOf({ ...each, headers: STREAM_TYPE }, chunks, each.eof ? "eof" : "closed");
      assert.deepEqual(
        [report.used, report.outcome, report.retryAfterMs, report.overloaded],
        [each.used, each.outcome, each.retry_after_ms ?? null, each.overloaded ?? false],
        label(each),
      );
    }
  }
});

test("a long stream counts the text after its last report, wherever its chunks end", () => {
  let seed = 1;
  const below = (bound: number) => {
    seed = (seed * 48_271) % 0x7fffffff;
    return seed % bound;
  };
  for (const events of [...Array(50).fill(40), 30_000]) {
    let [body, output, bytes] = ['\ufeffdata: {"usage":{"prompt_tokens":7}}\n\n', 0, 0];
    for (let n = 0; n < events; n++) {
      const content = ["é€😀", "usage", '"error"', "[DONE]", "abc"][below(9)] ?? "";
      const usage = n < 40 && below(20) === 0 ? { completion_tokens: n } : null;
      [output, bytes] = usage ? [n, 0] : [output, bytes + Buffer.byteLength(content)];
      body += `data: ${JSON.stringify({ choices: [{ delta: { content } }], usage })}${below(2) ? "\n\n" : "\r\n\r\n"}`;
    }
    const chunks: Buffer[] = [];
    for (let rest = Buffer.from(body); rest.length > 0; rest = rest.subarray(chunks.at(-1)?.length)) {
      chunks.push(rest.subarray(0, 1 + below(400)));
    }
    const { used } = reportOf({ provider: "openai", headers: STREAM_TYPE }, chunks, "broken");
    assert.deepEqual(used, { input: 7, output: output + Math.ceil(bytes / 4) });
  }
});

test("responses", () => {
  for (const each of cases.responses) {
    const { outcome, retryAfterMs, observed, overloaded } = reportOf(each, [
      Buffer.from(expanded(each.body)),
    ]);
    assert.deepEqual(
      [outcome, retryAfterMs, observed, overloaded],
      [each.outcome, each.retry_after_ms, each.observed, each.overloaded ?? false],
      label(each),
    );
  }
});

test("limits cap an estimate", () => {
  for (const each of cases.caps)
    assert.deepEqual(capped(each.load, capsOfLimits(each.limits)), each.capped, each.name);
});

test("a rejection caps an estimate for a minute", (t) => {
  let skippedMs = 0;
  for (const clock of [performance, Date]) {
    const start = Math.ceil(clock.now());
    t.mock.method(clock, "now", () => start + skippedMs);
  }
  for (const each of cases.too_large) {
    const estimates = new Estimates();
    estimates.noteRejection(each, each.load);
    skippedMs += 50_000;
    assert.deepEqual(capped(each.load, estimates.rejectedCaps), each.capped, each.name);
    skippedMs += 10_000;
    assert.deepEqual(capped(each.load, estimates.rejectedCaps), each.load, each.name);
  }
});

function play(attempt: Attempt, step: Step, view: Resource | undefined) {
  const { end = "eof" } = step;
  if (end !== "unsent" && end !== "no_response") {
    const headers = new Headers({
      ...(step.stream === undefined ? JSON_TYPE : STREAM_TYPE),
      ...step.headers,
    });
    attempt.receive(step.status ?? 200, headers, cases.now_unix * 1000);
    attempt.meter?.push(Buffer.from(expanded(step.stream ?? step.body)));
  }
  const early: AttemptReport | undefined = attempt.takeEarlyTurn() ? attempt.earlyReport(view) : undefined;
  attempt.finish(end === "no_response" ? "broken" : end);
  const { used, counted, countedWindowMs, feedback } = attempt.finalReport(view);
  return {
    load: attempt.plan.load,
    used: attempt.repeated(attempt.plan.load) ?? plain(used),
    counted,
    countedWindowMs,
    outcome: feedback.outcome ?? "ok",
    overloaded: attempt.isOverloaded,
    early: early?.used ?? {},
  };
}

function assertCharge(attempt: Attempt, expected: Partial<Step>, message: string): void {
  const { billed, estimated_part, estimated, spend } = expected;
  const charge = { billed: billed ?? undefined, estimated_part, estimated: estimated || undefined, spend };
  assert.deepEqual(plain(attempt.charge()), plain(charge), message);
}

test("bills, which only a priced lease has", () => {
  for (const each of cases.bills) {
    for (const isPriced of [true, false]) {
      const { plan } = attemptOf(each, each.request ?? "{}");
      const attempt = new Attempt({ ...plan, isPriced, billedLane: "default" });
      const { used, overloaded } = play(attempt, { ...each, request: "{}" }, undefined);
      assert.equal(overloaded, each.overloaded ?? false, label(each));
      if (isPriced) assertCharge(attempt, each, label(each));
      else assert.equal(attempt.charge().billed, undefined, label(each));
      if (isPriced && each.used !== undefined) assert.deepEqual(used, each.used, label(each));
    }
  }
});

test("earmarks, and the prices that work needs", () => {
  for (const each of cases.acquires) {
    const { given, earmark, priced_by } = each;
    const plan = { ...attemptOf(each, each.request).plan, ...(given && { load: given, isEstimate: false }) };
    assert.deepEqual(termsOf(plan, "default"), { earmark, priced_by }, label(each));
  }
});

test("the requests that ask for their usage", () => {
  for (const each of cases.usage_requests) {
    const { body = "", headers = {}, stream_options } = each;
    const changed = withUsage(attemptOf(each, body).plan.endpoint, headers, bodyOf(body));
    const expected = stream_options ? { ...JSON.parse(body), stream_options } : undefined;
    assert.deepEqual(changed && JSON.parse(String(changed)), expected, label(each));
  }
});

test("asking for usage keeps every other byte of a request", () => {
  const { endpoint } = attemptOf({ provider: "openai" }, "{}").plan;
  const start = '{"seed": 9007199254740993, "a": ["é\\"", {"stream_options": 1}], "b": "stream_options", ';
  for (const [given, expected] of [
    ['"stream": true}\n', '"stream": true,"stream_options":{"include_usage":true}}\n'],
    ['"stream_options" : null, "stream": true}', '"stream_options":{"include_usage":true}, "stream": true}'],
    [
      '"stream":true,"stream_options":{"x":["é"]}}',
      '"stream":true,"stream_options":{"x":["é"],"include_usage":true}}',
    ],
  ]) {
    const body = bodyOf(start + given);
    assert.equal(withUsage(endpoint, {}, body), start + expected);
    const encoded = (text: string) => new TextEncoder().encode(text);
    assert.deepEqual(
      withUsage(endpoint, {}, { ...body, content: encoded(start + given) }),
      encoded(start + expected),
    );
  }
});

test("only the usage chunk is hidden, wherever the chunks end", () => {
  const large = { event: `{"usage": {}, "text": "${"é".repeat(50_000)}", "choices": [1]}`, hidden: false };
  const events = [large, ...cases.usage_chunks];
  for (const end of ["\n\n", "\r\n\r\n", "\r\r"]) {
    const stream = (list: typeof events) => list.map(({ event }) => `data: ${event}`).join(end);
    const bytes = Buffer.from(stream(events));
    for (const size of [1, 7, bytes.length]) {
      const filter = new UsageFilter();
      // The large event arrives in one piece without its end, and must pass by then.
      const first = 100_040;
      const passed = [filter.push(bytes.subarray(0, first))];
      assert.ok(Buffer.concat(passed).length >= first - 2);
      for (let at = first; at < bytes.length; at += size)
        passed.push(filter.push(bytes.subarray(at, at + size)));
      const text = Buffer.concat([...passed, filter.end()]).toString();
      assert.ok(text === stream(events.filter(({ hidden }) => !hidden)), `${JSON.stringify(end)} by ${size}`);
    }
  }
});

test("the errors that reject a request for usage", () => {
  for (const { status, body, resend } of cases.usage_rejections)
    assert.equal(rejectsUsage(status, Buffer.from(expanded(body))), resend, body);
});

function checkSteps(each: Sequence, lease: string, checksCharge: boolean): void {
  const estimates = new Estimates();
  const steps = each.steps.flatMap((step): Step[] => Array(step.times ?? 1).fill(step));
  for (const step of steps) {
    const attempt = new Attempt({
      ...attemptOf({ ...each, ...step }, step.request, estimates, each.resource).plan,
      ...(each.given === undefined ? {} : { load: each.given, isEstimate: false }),
      isPriced: lease === "priced",
      billedLane: lease === "plain" ? undefined : (step.lane ?? "default"),
    });
    const message = `${label(each)}, step ${each.steps.indexOf(step)}`;
    if (step.earmark)
      assert.deepEqual(termsOf(attempt.plan, step.lane ?? "default").earmark, step.earmark, message);
    const seen = play(attempt, step, each.resource);
    if (checksCharge) assertCharge(attempt, step, message);
    const { load = seen.load, used = seen.used, counted, outcome = "ok", early = {} } = step;
    if (typeof each.given === "object")
      seen.used =
        inFormOfLoad(seen.used, attempt.plan, attempt.keepsLoad) ??
        attempt.repeated(each.given) ??
        each.given;
    // A dimension that is left out keeps its load.
    const expected = {
      load,
      used: typeof each.given === "object" ? { ...each.given, ...used } : used,
      counted,
      countedWindowMs: step.counted_window_ms,
      outcome,
      overloaded: step.overloaded ?? false,
      early,
    };
    assert.deepEqual(seen, expected, message);
  }
}

test("sequences of exchanges", () => {
  for (const each of cases.exchanges) checkSteps(each, "plain", false);
});

test("an unknown usage is guessed and marked", () => {
  for (const each of cases.endings) checkSteps(each, each.lease ?? "priced", true);
});

test("a long window reserves the maximum", () => {
  for (const { name, resources, maximum, output } of cases.maxima) {
    assert.deepEqual(reserve({ input: 100, output: 200 }, maximum, resources), { input: 100, output }, name);
  }
});
