/** A worker of the overload sweep. scripts/availability/overload/protocol.py describes its input and output. */

import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { type Lease, RateQueue, RateQueueError } from "../src/index.js";

interface Call {
  instance: number;
  at: number;
  resource: string;
  lane: string;
  wait_s: number;
  hold_s: number | null;
  repeat_until: number | null;
}

interface Plan {
  zero: number;
  urls: string[];
  outage: "deny" | "allow";
  instances: number;
  calls: Call[];
}

const RETRY_PAUSE_S = 0.5;

const input = createInterface({ input: process.stdin }).on("close", () => process.exit());
const lines = input[Symbol.asyncIterator]();
console.log("ready");
const plan: Plan = JSON.parse((await lines.next()).value);
const finished = lines.next();
const settings = { url: plan.urls.join(), apiKey: "unused", onUnavailable: plan.outage };
const clients = Array.from({ length: plan.instances }, () => new RateQueue(settings));

const now = () => Number(process.hrtime.bigint()) / 1e9 - plan.zero;

function acquire({ instance, resource, lane, wait_s }: Call): Promise<Lease | null> {
  const client = clients[instance] as RateQueue;
  if (wait_s) return client.acquire(resource, { lane, timeoutMs: wait_s * 1000 });
  return client.tryAcquire(resource, { lane });
}

async function hold(lease: Lease, call: Call) {
  const received = now();
  const token = lease.expiresInMs > 0 ? lease.fencingToken : undefined;
  if (call.hold_s !== 0) await (call.hold_s === null ? finished : sleep(call.hold_s * 1000));
  const result =
    lease.degraded || lease.expiresInMs > 0
      ? { outcome: lease.degraded ? "degraded" : "granted", received, ended: now(), token }
      : { outcome: "lost", received, ended: received, token };
  await lease[Symbol.asyncDispose]();
  return result;
}

async function make(call: Call) {
  try {
    const lease = await acquire(call);
    return lease ? await hold(lease, call) : { outcome: "rejected", received: now() };
  } catch (error) {
    if (!(error instanceof RateQueueError)) throw error;
    return { outcome: "failed", received: now(), error: error.name };
  }
}

async function run(index: number, call: Call) {
  for (;;) {
    const sent = now();
    const result = await make(call);
    console.log(JSON.stringify({ call: index, sent, ...result }));
    const pause = result.outcome === "rejected" ? 0 : RETRY_PAUSE_S;
    if (call.repeat_until === null || now() + pause >= call.repeat_until) return;
    if (pause) await sleep(pause * 1000);
  }
}

for (const [index, call] of plan.calls.entries()) {
  if (call.at > now()) await sleep((call.at - now()) * 1000);
  void run(index, call);
}
