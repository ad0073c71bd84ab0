/**
 * Sends one backlog for tests/wan/backlog_worker.py, and prints its duration in seconds.
 *
 * Usage: node backlog-worker.js '{"lane", "jobs", "request", "deployments"}'
 */

import process from "node:process";
import OpenAI from "openai-current";
import { RateQueue } from "../src/index.js";

const { lane, jobs, request, deployments } = JSON.parse(process.argv[2] ?? "");
const rq = new RateQueue({ onUnavailable: "allow" });
const [first] = Object.values<{ baseURL: string }>(deployments);
const openai = new OpenAI({
  ...first,
  apiKey: "mock",
  maxRetries: 0,
  fetch: rq.fetch(deployments, { lane }),
});

const began = performance.now();
await Promise.all(Array.from({ length: jobs }, () => openai.chat.completions.create(request)));
console.log((performance.now() - began) / 1000);
await rq.close();
