import { readFileSync } from "node:fs";
import { IS_VIRTUAL } from "./clock.js";

/**
 * Freezes a process with its connections open, and returns once it has stopped. Its other threads keep
 * responding until one thread is scheduled and handles the signal.
 */
export function suspend(pid: number | undefined): void {
  process.kill(Number(pid), "SIGSTOP");
  // The simulator stops all threads at once, and /proc does not show that.
  if (IS_VIRTUAL) return;
  const deadline = performance.now() + 30_000;
  while (!readFileSync(`/proc/${pid}/status`, "utf8").includes("(stopped)")) {
    if (performance.now() > deadline) throw new Error(`process ${pid} did not stop`);
  }
}
