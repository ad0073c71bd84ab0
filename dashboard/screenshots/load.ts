// Workers for the pictures: a day at a company that calls models, payments and maps.
//
// Each worker waits for its turn, works, gives back and begins again, so as many wait as there are workers too many: the
// pictures show the same scene whenever they are taken.

import { setMaxListeners } from "node:events";
import { setTimeout as pause } from "node:timers/promises";
import { slots, Worker } from "../e2e/client.ts";

interface Job {
  name: string;
  limits: Record<string, unknown>;
  workers: number;
  /**
   * The number of workers during the first minute. A sliding window repeats the grants of its first minute,
   * so these workers must fill it evenly.
   */
  firstWorkers?: number;
  /** The region of the workers. Defaults to `eu`. */
  region?: string;
  /** Defaults to the region of the workers. */
  placement?: string;
  /** Workers take turns among these lanes. */
  lanes?: Record<string, unknown>;
  /** The least and the most, of the load of a call, of its work, and of the rest before the next. */
  load?: [number, number];
  workMs?: [number, number];
  restMs?: [number, number];
}

const rate = (quota: number, windowMs: number, more = {}) => ({
  kind: "rate",
  quota,
  window_ms: windowMs,
  ...more,
});
const bucket = (quota: number, windowMs: number, burst: number, more = {}) =>
  rate(quota, windowMs, { algorithm: "token_bucket", burst, ...more });
const calls = { cost: "one" };

const JOBS: Job[] = [
  {
    name: "openai-eu",
    limits: { tpm: rate(450_000, 60_000), rpm: rate(500, 60_000, calls), ...slots(20) },
    lanes: { batch: { max: { slots: 10 } }, chat: { weight: 2 }, search: { weight: 1 } },
    workers: 27,
    firstWorkers: 12,
    load: [900, 3_200],
    workMs: [1_500, 5_000],
  },
  { name: "pdf-render", limits: slots(8), workers: 13, workMs: [1_200, 3_000] },
  {
    name: "anthropic-claude",
    region: "us",
    limits: { tpm: bucket(800_000, 60_000, 80_000), ...slots(40) },
    workers: 9,
    load: [1_000, 6_000],
    workMs: [2_000, 4_000],
    restMs: [0, 900],
  },
  {
    name: "stripe",
    region: "us",
    limits: { rps: bucket(25, 1_000, 100, calls) },
    workers: 4,
    workMs: [80, 300],
    restMs: [100, 500],
  },
  {
    name: "google-maps",
    region: "ap",
    limits: { rps: rate(10, 1_000, calls) },
    workers: 3,
    workMs: [60, 200],
    restMs: [200, 500],
  },
  {
    name: "salesforce",
    limits: { daily: rate(15_000, 86_400_000, calls), ...slots(25) },
    workers: 6,
    workMs: [900, 2_500],
    restMs: [0, 2_000],
  },
  {
    name: "github",
    placement: "global",
    limits: { hourly: rate(5_000, 3_600_000, calls) },
    workers: 2,
    workMs: [100, 400],
    restMs: [500, 1_500],
  },
  { name: "postgres-reports", limits: slots(4), workers: 2, workMs: [800, 2_500], restMs: [500, 4_000] },
  { name: "nightly-export", limits: slots(2), workers: 0 },
];

/** The same numbers from 0 to 1 each time, by the generator of Park and Miller. */
export function numbers(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state * 48_271) % 2_147_483_647;
    return state / 2_147_483_647;
  };
}

/** One worker, until it is stopped. */
async function work(url: string, job: Job, index: number, id: number, stop: AbortSignal): Promise<void> {
  const worker = new Worker(url);
  const next = numbers(id + 1);
  const between = ([least, most]: [number, number]) => Math.round(least + next() * (most - least));

  const lanes = Object.keys(job.lanes ?? { default: null });

  if (index >= (job.firstWorkers ?? job.workers)) await pause(60_000, undefined, { signal: stop });
  for (let n = 0; !stop.aborted; n++) {
    const call = {
      lane: lanes[id % lanes.length] ?? "default",
      load: between(job.load ?? [1, 1]),
      // Now and then somebody is in a hurry.
      priority: (id + n) % 20 === 0 ? 1 : 5,
      metadata: { worker: `ingest-${id}`, job: `${4_000 + id * 37 + n}` },
    };
    const lease = await worker.turn(job.name, call, stop);
    await pause(between(job.workMs ?? [0, 0]), undefined, { signal: stop });
    await worker.release(lease.id);
    await pause(between(job.restMs ?? [0, 0]), undefined, { signal: stop });
  }
}

/** Starts all workers. Answers how to stop them, which says what went wrong, if something did. */
export async function startLoad(urlOf: (region: string) => string): Promise<() => Promise<void>> {
  const url = (job: Job): string => urlOf(job.region ?? "eu");
  for (const job of JOBS) {
    await new Worker(url(job)).put(job.name, job.limits, { lanes: job.lanes, placement: job.placement });
  }

  const stop = new AbortController();
  setMaxListeners(0, stop.signal);
  let id = 0;
  const working = JOBS.flatMap((job) =>
    Array.from({ length: job.workers }, (_, index) => work(url(job), job, index, id++, stop.signal)),
  );
  const ended = Promise.all(working).catch((error: unknown) => {
    if (!stop.signal.aborted) throw error;
  });
  // It is waited for at the end.
  ended.catch(() => {});
  return () => {
    stop.abort();
    return ended.then(() => {});
  };
}
