/** Settings as people write them: durations, URLs and environment variables. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ConfigurationError } from "../src/index.js";
import { Settings } from "../src/settings.js";
import { checkDuration } from "../src/validate.js";
import { conformance } from "./harness.js";

const cases = conformance<{ durations: [string, number | null][]; urls: [string, string[] | null][] }>(
  "settings.json",
);

test("durations", () => {
  for (const [text, ms] of cases.durations) {
    if (ms === null) assert.throws(() => checkDuration("timeoutMs", text, 0), /timeoutMs.*31 days/, text);
    else assert.equal(checkDuration("timeoutMs", text, 0), ms, text);
  }
});

test("URLs", () => {
  for (const [url, urls] of cases.urls) {
    if (urls === null) assert.throws(() => new Settings({ url }), ConfigurationError, url);
    else assert.deepEqual(new Settings({ url }).urls, urls);
  }
});

test("the background release variable", (t) => {
  const setting = (backgroundRelease?: boolean) => new Settings({ backgroundRelease }).backgroundRelease;
  t.after(() => delete process.env.RATEQUEUE_BACKGROUND_RELEASE);
  for (const [text, isOn] of conformance<{ switches: [string, boolean | null][] }>("settings.json")
    .switches) {
    process.env.RATEQUEUE_BACKGROUND_RELEASE = text;
    assert.deepEqual([setting(true), setting(false)], [true, false]);
    assert.throws(() => setting(text as never), /true or false/);
    if (isOn === null) assert.throws(() => setting(), /RATEQUEUE_BACKGROUND_RELEASE/);
    else assert.equal(setting(), isOn, text);
  }
});

test("a blank variable is unset", (t) => {
  const names = ["RATEQUEUE_URL", "RATEQUEUE_API_KEY", "RATEQUEUE_CA"];
  t.after(() => {
    for (const name of names) delete process.env[name];
  });
  for (const blank of ["", " \r\n"]) {
    for (const name of names) process.env[name] = blank;
    const { urls, apiKey, ca } = new Settings({});
    assert.deepEqual([urls, apiKey.value, ca.value], [["http://127.0.0.1:7600"], undefined, undefined]);
  }
});
