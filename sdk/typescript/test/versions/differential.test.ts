/** The differential test on the oldest and the newest SDKs, and beside other libraries that hook requests. */

import "../clock.js";
import { copyFileSync, mkdirSync } from "node:fs";
import { test } from "node:test";
import { compare, NEWEST_SDKS } from "../differential.js";

// A copy in this directory imports the packages that are installed here.
const oldest = new URL("../../../test/versions/node_modules/.cache/sdks.mjs", import.meta.url);
mkdirSync(new URL(".", oldest), { recursive: true });
copyFileSync(new URL(NEWEST_SDKS), oldest);

test("the oldest SDKs", (t) => compare(t, oldest.href));
test("the oldest SDKs beside OpenTelemetry", (t) => compare(t, oldest.href, "opentelemetry"));
test("the newest SDKs beside OpenTelemetry", (t) => compare(t, NEWEST_SDKS, "opentelemetry"));
// Under msw, a stream of the newest `openai` never ends, even without `install`.
test("the oldest SDKs beside msw", (t) => compare(t, oldest.href, "msw"));
