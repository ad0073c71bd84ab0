/**
 * Runs a test file on the simulator's virtual clock, where waiting is free and computing takes no time.
 *
 * A file whose subject is time imports this module, for `bound` or for its effect alone. Where the
 * simulator cannot run, or with RATEQUEUE_TEST_CLOCK=real, the file uses the real clock.
 */

import { spawnSync } from "node:child_process";
import { fileURLToPath } from "node:url";

export const IS_VIRTUAL = process.env.MACHINE?.includes("ratequeue-machine-") ?? false;

const EXEC = fileURLToPath(new URL("../../../../scripts/sim/exec", import.meta.url));
/** The time that a busy machine may add to a bound on the real clock. */
const SLACK_MS = 30_000;

/** Returns an upper bound on elapsed time: exact on the virtual clock, and generous on the real one. */
export function bound(exactMs: number): number {
  return IS_VIRTUAL ? exactMs : exactMs + SLACK_MS;
}

const canSimulate = process.platform === "linux" && process.arch === "x64";
if (canSimulate && !IS_VIRTUAL && process.env.RATEQUEUE_TEST_CLOCK !== "real") {
  const args = [process.execPath, ...process.execArgv, ...process.argv.slice(1)];
  process.exit(spawnSync(EXEC, args, { stdio: "inherit" }).status ?? 1);
}
