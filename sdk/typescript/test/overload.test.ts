/** Runs `sdk/conformance/overload.json` against scripted nodes. */

import assert from "node:assert/strict";
import { json } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type AcquireOptions, type RateQueue, Rejected, Unavailable, WaitTimeout } from "../src/index.js";
import { bound, IS_VIRTUAL } from "./clock.js";
import { conformance, connect, NOWHERE, serve, until } from "./harness.js";
import { playReply } from "./scripted.js";

type Range = [least: number, most: number];
type Script = { acquire: string[]; cleanup?: string[]; healthz?: string };
type Kind = "acquire" | "cleanup" | "release";

interface Case {
  name: string;
  mode?: "allow";
  timeout_ms?: number;
  retry_timeout_ms?: number;
  key?: string;
  nodes: ("down" | Script)[];
  expect: { outcome: string; next?: string; cleanups?: number; releases?: number } & Partial<
    Record<"ms" | "attempts" | "deadline_ms", Range>
  >;
}

interface Seen {
  kind: Kind;
  script: Script;
  key: unknown;
  cancel: unknown;
  deadlineMs: number;
  body: { hold_ms?: number };
}

const QUIET_MS = 500;
const NEXT_KEY = "next";
const BODIES = {
  "too-many-requests": { code: "too-many-requests", retry_after_ms: 200 },
  backlog: { code: "too-many-requests", retry_after_ms: 10_000 },
  shed: { code: "too-many-requests", retry_after_ms: 1000 },
  expired: { code: "lease-ended", state: "expired", lease: "g.1" },
  next: { id: "g.next", resource: "r", state: "held", expires_in_ms: 60_000 },
};

class Nodes {
  readonly seen: Seen[] = [];
  seenAt = 0;

  of(kind: Kind): Seen[] {
    return this.seen.filter((each) => each.kind === kind);
  }

  listen(t: TestContext, script: Script): Promise<string> {
    return serve(t, async (request, response) => {
      const { url = "", headers } = request;
      const reply = (text: string) => playReply(text, response, undefined, BODIES);
      if (!url.startsWith("/v1/")) return reply(script.healthz ?? "200 empty");
      const body = (await json(request).catch(() => ({}))) as Seen["body"];
      const { "idempotency-key": key, "ratequeue-cancel": cancel } = headers;
      if (key === NEXT_KEY || url.includes("g.next")) return reply(key ? "200 next" : "200 released");

      const kind = url.endsWith("/release") ? "release" : cancel ? "cleanup" : "acquire";
      const nth = this.of(kind).filter((each) => each.script === script).length;
      const deadlineMs = Number(headers["ratequeue-deadline-ms"]);
      this.seen.push({ kind, script, key, cancel, deadlineMs, body });
      this.seenAt = performance.now();
      const replies = { cleanup: ["410 lease-ended"], release: ["200 released"], ...script }[kind];
      const text = replies[nth] ?? replies.at(-1) ?? "";
      if (text !== "shed") return reply(text);
      await sleep(deadlineMs - Math.min(deadlineMs / 4, 1000));
      response.setHeader("connection", "close");
      return reply("429 shed");
    });
  }
}

async function outcomeOf(rq: RateQueue, options: AcquireOptions): Promise<string> {
  try {
    return await rq.acquire("r", options, (lease) => (lease.degraded ? "degraded" : "held"));
  } catch (error) {
    if (error instanceof (options.timeoutMs === 0 ? Rejected : WaitTimeout)) return "rejected";
    return error instanceof Unavailable ? "unavailable" : `${error}`;
  }
}

function assertWithin(name: string, value: number, [least, most]: Range = [0, Infinity]): void {
  assert.ok(least <= value && value <= most, `${name} is ${value}, and not from ${least} to ${most}`);
}

async function play(t: TestContext, { expect, ...each }: Case): Promise<void> {
  const nodes = new Nodes();
  const urls = await Promise.all(
    each.nodes.map((node) => (node === "down" ? NOWHERE : nodes.listen(t, node))),
  );
  const { rq } = connect(t, urls, { onUnavailable: each.mode });
  const options = { timeoutMs: each.timeout_ms, retryTimeoutMs: each.retry_timeout_ms };
  const began = performance.now();
  assert.equal(await outcomeOf(rq, { ...options, idempotencyKey: each.key }), expect.outcome);
  const [leastMs, mostMs] = expect.ms ?? [0, Infinity];
  assertWithin("ms", performance.now() - began, [leastMs, bound(mostMs)]);
  nodes.seenAt = performance.now();
  if (expect.next) assert.equal(await outcomeOf(rq, { ...options, idempotencyKey: NEXT_KEY }), expect.next);
  // On the real clock, a silence may be the machine's own.
  const hasArrived = (kind: Kind, count = 0) => IS_VIRTUAL || nodes.of(kind).length >= count;
  await until(() => hasArrived("cleanup", expect.cleanups) && hasArrived("release", expect.releases));
  await until(() => performance.now() - nodes.seenAt > QUIET_MS);

  const [attempts, cleanups] = [nodes.of("acquire"), nodes.of("cleanup")];
  const first = attempts[0] as Seen;
  assertWithin("attempts", attempts.length, expect.attempts);
  assertWithin("deadline_ms", first.deadlineMs, expect.deadline_ms);
  assert.equal(cleanups.length, expect.cleanups ?? cleanups.length, "cleanups");
  assert.equal(nodes.of("release").length, expect.releases ?? nodes.of("release").length, "releases");
  for (const { deadlineMs, body } of attempts) assert.ok(deadlineMs > (body.hold_ms ?? 0), `${deadlineMs}`);
  const cancel = each.key ? "shared" : "unused";
  for (const cleanup of cleanups)
    assert.deepEqual(cleanup, { ...first, kind: "cleanup", script: cleanup.script, cancel, deadlineMs: NaN });
}

describe("conformance overload", { concurrency: true }, () => {
  for (const each of conformance<Case[]>("overload.json")) test(each.name, (t) => play(t, each));
});
