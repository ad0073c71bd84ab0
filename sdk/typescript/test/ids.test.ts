/** Ids as lanes and as parts of resource names: `sdk/conformance/names.json`, and a real node. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ConfigurationError, type Id, namePart } from "../src/index.js";
import { checkLane, isResourceName } from "../src/validate.js";
import { conformance, connect, ONE_SLOT, serve, startNode } from "./harness.js";

const { url } = await startNode();
const cases = conformance<{
  ids: { id: Id; name: string | null }[];
  lanes: { text: string; times: number; valid: boolean }[];
  resources: { name: string; valid: boolean }[];
}>("names.json");

test("encoding", () => {
  const own = [
    { id: 2n ** 64n, name: "18446744073709551616" },
    // Above 2^53, two ids may have become one number.
    { id: 2 ** 53, name: null },
    { id: "\ud800", name: null },
  ];
  for (const { id, name } of [...cases.ids, ...own]) {
    for (const encode of [namePart, checkLane]) {
      if (name === null) assert.throws(() => encode(id), ConfigurationError);
      else assert.deepEqual([encode(id), isResourceName(name)], [name, true]);
    }
  }
});

test("the length of a lane", () => {
  for (const { text, times, valid } of cases.lanes) {
    (valid ? assert.doesNotThrow : assert.throws)(() => checkLane(text.repeat(times)), ConfigurationError);
  }
});

test("resource names", () => {
  for (const { name, valid } of cases.resources) assert.equal(isResourceName(name), valid, name);
});

test("integers are lanes", async (t) => {
  const { rq } = connect(t, url);
  await rq.resources.put("numbers", ONE_SLOT);
  const lanes = [];
  for (const lane of [0, 42n]) lanes.push(await rq.acquire("numbers", { lane }, (lease) => lease.lane));
  assert.deepEqual(lanes, ["0", "42"]);
});

test("each text has its own lane and instance", async (t) => {
  const { rq } = connect(t, url);
  await rq.resources.put("texts", ONE_SLOT);
  await rq.templates.put("ids", { ...ONE_SLOT, match: "ids:*" });
  for (const text of ["auth0|123", "auth0%7C123", "m\u00fcller"]) {
    await using lease = await rq.acquire("texts", { lane: text });
    await using instance = await rq.acquire(`ids:${namePart(text)}`);
    assert.deepEqual([lease.lane, (await rq.resources.stats(instance.resource)).held], [text, 1]);
  }
  const headers = { "RateQueue-Lane": "auth0%7C123" };
  await (await rq.fetch("texts")(await serve(t, (_, response) => response.end()), { headers })).text();
  const lanes = Object.keys((await rq.resources.stats("texts")).lanes ?? {}).filter(
    (each) => each !== "default",
  );
  assert.deepEqual(lanes.sort(), ["auth0%257C123", "auth0%7C123", "m%C3%BCller"]);
});
