import { defineConfig } from "@playwright/test";
import { DEADLINE_MS } from "./e2e/node.ts";

export default defineConfig({
  testDir: "e2e",
  timeout: 300_000,
  expect: { timeout: DEADLINE_MS, toPass: { timeout: DEADLINE_MS } },
  fullyParallel: true,
  workers: 2,
  reporter: [["list"]],
  use: {
    actionTimeout: DEADLINE_MS,
    // The system's browser, so that none is downloaded. In a container root runs it, and then it has no sandbox.
    launchOptions: {
      executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
      args: [
        "--no-proxy-server",
        // The host name of the nginx example.
        "--host-resolver-rules=MAP ratequeue.example 127.0.0.1",
        ...(process.getuid?.() === 0 ? ["--no-sandbox"] : []),
      ],
    },
    viewport: { width: 1440, height: 900 },
    screenshot: "only-on-failure",
    trace: "off",
  },
});
