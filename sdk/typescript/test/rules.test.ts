/** Runs `sdk/conformance/rules.json` against scripted nodes on real sockets. */

import "./clock.js";
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { RateQueueError, Unavailable, WaitTimeout } from "../src/index.js";
import { conformance, connect, until } from "./harness.js";
import { playReply } from "./scripted.js";

type Name = "a" | "b" | "c";
type Row = Partial<Record<Name, Record<string, string[]>>> & {
  name: string;
  down?: Name[];
  wait_ms?: number;
  ttl_ms?: number;
  hold_ms?: number;
  again?: boolean;
  expect: { asked?: string[]; given_up?: string };
};

class Nodes {
  /** Set once the acquire has failed. All nodes grant from then on. */
  over = false;
  readonly seen: { node: string; kind: string; identity: string; over: boolean }[] = [];

  constructor(private readonly row: Row) {}

  asked(kind: string, over?: boolean): string[] {
    const matching = this.seen.filter((each) => each.kind === kind && (over ?? each.over) === each.over);
    return matching.map((each) => each.node);
  }

  async listen(t: TestContext, node: Name, host: string): Promise<string> {
    if (this.row.down?.includes(node)) return `http://${host}:${node === "a" ? 1 : 2}`;
    const server = createServer(async (request, response) => {
      const body = (await json(request).catch(() => ({}))) as object;
      const kind = request.url?.split("/").at(-1) ?? "";
      const nth = this.asked(kind).filter((each) => each === node).length;
      const identity = JSON.stringify([request.headers["idempotency-key"], { ...body, hold_ms: 0 }]);
      this.seen.push({ node, kind, identity, over: this.over });
      const script = this.over && kind === "acquire" ? undefined : this.row[node]?.[kind];
      const healthy = kind === "release" ? "200 released" : "200 held";
      await playReply(script?.[nth] ?? script?.at(-1) ?? healthy, response, this.row.ttl_ms);
    });
    await once(server.listen(0, host), "listening");
    t.after(() => server.close().closeAllConnections());
    return `http://${host}:${(server.address() as AddressInfo).port}`;
  }
}

function outcomeOf(error: unknown): object {
  if (error instanceof Unavailable) {
    return { outcome: "unavailable", no_effect: error.noEffect, code: error.code ?? null };
  }
  if (!(error instanceof RateQueueError)) throw error;
  if (error.code) return { outcome: "refused", code: error.code };
  return { outcome: error instanceof WaitTimeout ? "wait-over" : "foreign" };
}

async function play(t: TestContext, row: Row, host: string): Promise<void> {
  const nodes = new Nodes(row);
  const names = (["a", "b", "c"] as const).filter((n) => n === "a" || row[n] || row.down?.includes(n));
  const urls = await Promise.all(names.map((name) => nodes.listen(t, name, host)));
  const { rq } = connect(t, urls, { retryTimeoutMs: 2000 });
  const seen: Record<string, unknown> = {};
  try {
    await rq.acquire("r", { timeoutMs: row.wait_ms ?? 0, ttlMs: row.ttl_ms }, async (lease) => {
      await sleep(row.hold_ms ?? 0);
      seen.outcome = lease.signal.aborted ? "lost" : "held";
    });
    const before = nodes.asked("acquire").length;
    if (row.again) seen.asked_again = await rq.acquire("r", () => nodes.asked("acquire").slice(before));
  } catch (error) {
    nodes.over = true;
    Object.assign(seen, outcomeOf(error));
    await (row.expect.given_up === "nothing" ? sleep(300) : until(() => nodes.asked("release").length));
    const how = nodes.asked("acquire", true).length > 0 ? "by key" : "by id";
    seen.given_up = nodes.asked("release").length > 0 ? how : "nothing";
  }

  const asked = nodes.asked("acquire", false);
  seen.asked = asked.slice(0, row.expect.asked?.length);
  seen.asked_in_all = asked.length;
  seen.releases = nodes.asked("release").length;
  assert.deepEqual(Object.fromEntries(Object.keys(row.expect).map((key) => [key, seen[key]])), row.expect);
  const identities = new Set(
    nodes.seen.filter((each) => each.kind === "acquire").map((each) => each.identity),
  );
  assert.ok(identities.size <= (row.again ? 2 : 1), "an acquire has one key and one body");
}

describe("conformance rules", { concurrency: 32 }, () => {
  // Each row has its own address, so that late cleanup cannot reach a port that another row reuses.
  for (const [n, row] of conformance<Row[]>("rules.json").entries()) {
    test(row.name, (t) => play(t, row, `127.2.${n >> 7}.${(n & 127) + 1}`));
  }
});
