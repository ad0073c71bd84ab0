/** Runs test files in the order that RATEQUEUE_TEST_ORDER selects. `node --test` would sort them. */

import { run } from "node:test";
import { spec } from "node:test/reporters";
import { reordered } from "./register.js";

// Each file's process inherits the `--import` flag of this one.
run({ files: reordered(process.argv.slice(2), String), concurrency: 2, timeout: 900_000 })
  .on("test:fail", () => {
    process.exitCode = 1;
  })
  .compose(new spec())
  .pipe(process.stdout);
