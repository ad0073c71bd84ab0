import { readFileSync } from "node:fs";

/**
 * Freezes a process with its connections open, and returns once it has stopped. Its other threads keep
 * responding until one thread is scheduled and handles the signal.
 */
export function suspend(pid: number | undefined): void {
  process.kill(Number(pid), "SIGSTOP");
  const deadline = performance.now() + 30_000;
  while (!readFileSync(`/proc/${pid}/status`, "utf8").includes("(stopped)")) {
    if (performance.now() > deadline) throw new Error(`process ${pid} did not stop`);
  }
}
