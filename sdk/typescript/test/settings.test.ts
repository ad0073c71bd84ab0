/** Settings as people write them: durations, URLs, environment variables, and key and CA files. */

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ConfigurationError } from "../src/index.js";
import { Settings } from "../src/settings.js";
import { checkDuration } from "../src/validate.js";
import { conformance, scratch } from "./harness.js";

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

test("key and CA files from Windows", () => {
  const [key, ca] = [join(scratch, "key"), join(scratch, "ca")];
  const pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
  const utf16 = (text: string) => Buffer.from(text, "utf16le");
  for (const encode of [(text: string) => Buffer.from(text), utf16, (text: string) => utf16(text).swap16()]) {
    writeFileSync(key, encode("\ufeffrq_key\r\n"));
    writeFileSync(ca, encode(`\ufeff  ${pem.replaceAll("\n", "\r\n  ")}`));
    const settings = new Settings({ url: "127.0.0.1:1", apiKey: ` @${key}\r\n`, ca });
    assert.deepEqual([settings.apiKey.value, settings.ca.value], ["rq_key", pem]);
  }
});

test("an empty key file is named", () => {
  const file = join(scratch, "empty");
  writeFileSync(file, "\n");
  assert.throws(
    () => new Settings({ url: "127.0.0.1:1", apiKey: `@${file}` }),
    /apiKey file .*empty is empty/,
  );
});

test("an oversized file is rejected", () => {
  const file = join(scratch, "large");
  writeFileSync(file, "a".repeat((4 << 20) + 1));
  assert.throws(() => new Settings({ url: "127.0.0.1:1", apiKey: `@${file}` }), /larger than 16 KiB/);
  assert.throws(() => new Settings({ url: "127.0.0.1:1", ca: file }), /larger than 4096 KiB/);
});
