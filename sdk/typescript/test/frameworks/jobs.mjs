/** The worker's side of `Program` in `sdk/python/tests/frameworks/programs.py`. */

import { createInterface } from "node:readline";
import { blocked } from "./loopback.mjs";

export async function serve(run) {
  for await (const line of createInterface({ input: process.stdin })) {
    const began = performance.now();
    const result = await run(JSON.parse(line));
    const seconds = (performance.now() - began) / 1000;
    console.log(JSON.stringify({ ...result, seconds, blocked: blocked.splice(0) }));
  }
}
