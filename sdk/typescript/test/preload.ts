/**
 * Moves a test file to the virtual clock before Node.js parses its imports, which takes most of a second.
 * It is loaded with `--import`. A file that runs without it moves there a moment later.
 */

import { readFileSync } from "node:fs";

const isTestFile = process.env.NODE_TEST_CONTEXT !== undefined;
if (isTestFile && readFileSync(process.argv[1] ?? "", "utf8").includes('/clock.js";'))
  await import("./clock.js");
