/** The error classes. */

import assert from "node:assert/strict";
import { test } from "node:test";
import * as api from "../src/index.js";
import { errorOf } from "../src/replies.js";

test("an error keeps its name when a minifier renames its class", () => {
  const classes = Object.entries(api).filter(
    ([, value]) => typeof value === "function" && value.prototype instanceof Error,
  ) as [string, typeof api.RateQueueError][];
  assert.equal(classes.length, 13);
  for (const [name, Class] of classes) {
    Object.defineProperty(Class, "name", { value: "D" });
    assert.equal(new Class("message").name, name);
  }
});

test("a program's test can construct each error with its fields", () => {
  const base = { code: "c", status: 429, requestId: "id", budget: "tenant:acme", field: "load" };
  const blocked = { ...base, retryAfterMs: 5, violated: ["spend"], limits: { spend: { remaining: 0 } } };
  const examples: [typeof api.RateQueueError, api.ErrorDetails][] = [
    [api.Rejected, blocked],
    [api.WaitTimeout, blocked],
    [api.QueueFull, blocked],
    [api.LoadTooLarge, { ...base, limit: "tpm", cost: 2, capacity: 1 }],
    [api.LeaseLost, { ...base, state: "expired", leaseId: "l" }],
    [api.Unavailable, { ...base, noEffect: true }],
    [api.AuthError, base],
    [api.NotFound, base],
    [api.Conflict, { ...base, affected: "r" }],
    [api.ConfigurationError, { ...base, placements: { r: "eu" } }],
  ];
  for (const [Class, fields] of examples) {
    const error = new Class("message", fields);
    for (const [name, value] of Object.entries(fields))
      assert.deepEqual(Reflect.get(error, name), value, name);
  }
  assert.deepEqual(new api.IncompleteReport("message", { unreachable: ["eu"] }).unreachable, ["eu"]);
});

test("a gateway's error names global-agent if the program uses it", (t) => {
  const message = () => errorOf({ url: "u", status: 502, leader: undefined, body: "", sentAt: 0 }).message;
  assert.doesNotMatch(message(), /global-agent/);
  Reflect.set(globalThis, "GLOBAL_AGENT", {});
  t.after(() => Reflect.deleteProperty(globalThis, "GLOBAL_AGENT"));
  assert.match(message(), /GLOBAL_AGENT_NO_PROXY/);
});
