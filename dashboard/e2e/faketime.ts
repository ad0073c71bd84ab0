import { existsSync, readdirSync } from "node:fs";

/** Returns the environment in which libfaketime shifts the wall clock of one process to `time`. */
export function clockAt(time: Date): Record<string, string> {
  const library = readdirSync("/usr/lib")
    .map((directory) => `/usr/lib/${directory}/faketime/libfaketimeMT.so.1`)
    .find(existsSync);
  if (!library) throw new Error("libfaketime is missing: run make setup-system");
  const seconds = Math.round((time.getTime() - Date.now()) / 1_000);
  return {
    LD_PRELOAD: library,
    FAKETIME: seconds < 0 ? `${seconds}` : `+${seconds}`,
    FAKETIME_DONT_FAKE_MONOTONIC: "1",
    DONT_FAKE_MONOTONIC: "1",
  };
}
