/** Pools with several placements: the choices and moves of `sdk/conformance/pools.json`. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { choose, isBetter, Queue } from "../src/placements.js";
import { conformance } from "./harness.js";

type QueueFields = { waiters?: number; wait_ms: number; code?: string };

const cases = conformance<{
  choices: { name: string; queues: QueueFields[]; chosen: number[] }[];
  moves: { name: string; position: number; own: QueueFields; other: QueueFields; moves: boolean }[];
}>("pools.json");

function queueOf({ waiters = 0, wait_ms, code }: QueueFields): Queue {
  const queue = Object.assign(new Queue(), { waiters });
  queue.recordRejection(code, wait_ms, 0);
  return queue;
}

for (const { name, queues, chosen } of cases.choices) {
  test(`a call chooses ${name}`, () => {
    const found = Array.from({ length: 200 }, () => choose(queues.map(queueOf), 0));
    assert.deepEqual(new Set(found), new Set(chosen));
  });
}

for (const { name, own, other, position, moves } of cases.moves) {
  test(`a waiter moves ${name}`, () => {
    assert.equal(isBetter(queueOf(other), queueOf(own), position, own.wait_ms, 0), moves);
  });
}
