/** The TypeScript worker of `scripts/bench/callers.py`, which describes the protocol. */

import { randomUUID } from "node:crypto";
import { Agent, request } from "node:http";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { RateQueue } from "../src/index.js";

const LOAD = 2000;
const INTERVAL_MS = 5;

/** Makes one call. Invokes `entered` when the application could start its work. */
type Call = (entered: (isFast: boolean) => void) => Promise<unknown>;

const [kind = "", url = "", resource = ""] = process.argv.slice(2);

function cpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

function client(): Call {
  const rq = new RateQueue({ url });
  return (entered) => rq.acquire(resource, { load: LOAD }, (lease) => entered(lease.fast));
}

function bare(): Call {
  const { hostname: host, port } = new URL(url);
  const agent = new Agent({ keepAlive: true });
  const path = `/v1/resources/${resource}/acquire`;
  return (entered) =>
    new Promise((resolve, reject) => {
      const headers = { "content-type": "application/json", "idempotency-key": randomUUID() };
      const sent = request({ host, port, path, method: "POST", agent, headers }, (response) => {
        let body = "";
        response.on("data", (chunk) => (body += chunk));
        response.on("end", () => {
          if (response.statusCode === 200) resolve(entered(JSON.parse(body).fast === true));
          else reject(new Error(body));
        });
      });
      sent.on("error", reject).end(JSON.stringify({ load: LOAD }));
    });
}

function flexible(): Call {
  const load = createRequire(new URL("../../bench/peers/", import.meta.url));
  const storeClient = new (load("ioredis"))(url);
  const { RateLimiterRedis } = load("rate-limiter-flexible");
  const limiter = new RateLimiterRedis({ storeClient, points: 1e12, duration: 60 });
  return (entered) => limiter.consume(resource, LOAD).then(() => entered(false));
}

async function measure(call: Call, calls: number): Promise<object> {
  const latencies: number[] = [];
  const wholeCalls: number[] = [];
  let fast = 0;
  const before = cpuSeconds();
  for (let n = 0; n < calls; n++) {
    const began = performance.now();
    await call((isFast) => {
      latencies.push((performance.now() - began) / 1000);
      fast += Number(isFast);
    });
    wholeCalls.push((performance.now() - began) / 1000);
    await sleep(Math.max(began + INTERVAL_MS - performance.now(), 1));
  }
  return { latencies, whole_calls: wholeCalls, fast, cpu: cpuSeconds() - before };
}

/** Starts the waiters, and returns a function that reports their outcomes so far. */
function backlog(waiters: number): () => object {
  const rq = new RateQueue({ url, onUnavailable: "allow" });
  const counts = { granted: 0, degraded: 0, errors: 0 };
  for (let n = 0; n < waiters; n++) {
    rq.acquire(resource, (lease) => counts[lease.degraded ? "degraded" : "granted"]++).catch((error) => {
      if (counts.errors++ === 0) console.error(error);
    });
  }
  return () => ({ ...counts, cpu: cpuSeconds(), time: performance.now() / 1000 });
}

const CALLERS: Record<string, () => Call> = { client, bare, flexible };
const call = CALLERS[kind]?.();
let report: (() => object) | undefined;
for await (const line of createInterface(process.stdin)) {
  if (!call) report ??= backlog(Number(line));
  console.log(JSON.stringify(call ? await measure(call, Number(line)) : report?.()));
}
process.exit();
