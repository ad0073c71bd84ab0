import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { call, failureWords, get } from "../src/api/client.ts";
import { apiKey, keyRefusal, setKey } from "../src/api/session.ts";

/** A server whose responses the tests complete, in the order that they choose. */
const server = createServer();

beforeAll(() => new Promise<void>((done) => server.listen(0, "127.0.0.1", done)));
afterAll(() => void server.close());
beforeEach(() => {
  setKey(null);
  keyRefusal.value = null;
});

/** Sends a request. Returns a function that responds, and waits until the client has seen the response. */
async function pending(): Promise<(status: number) => Promise<void>> {
  const arrived = new Promise<ServerResponse>((done) => server.once("request", (_, to) => done(to)));
  const request = get(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`);
  const response = await arrived;
  return async (status) => {
    response.writeHead(status).end("{}");
    await Promise.allSettled([request]);
  };
}

const session = () => [apiKey(), keyRefusal.value];

test("a late 401 for the previous key does not reject the new key", async () => {
  const [first, late] = [await pending(), await pending()];
  await first(401);
  expect(session()).toEqual([null, "missing"]);
  setKey("rq_right");
  await late(401);
  expect(session()).toEqual(["rq_right", null]);
});

test("a late success for the previous key does not accept the new key", async () => {
  const late = await pending();
  setKey("rq_wrong");
  await late(200);
  await (await pending())(401);
  expect(session()).toEqual([null, "invalid"]);
});

test("only a write whose connection breaks may have taken effect", async () => {
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
  const fail = (method: string, end: (response: ServerResponse) => void) => {
    server.once("request", (_, response) => end(response));
    return call(url, { method }).catch(failureWords);
  };
  const unreachable = "The node is unreachable.";
  expect(await fail("POST", (to) => to.destroy())).toBe(`${unreachable} The change may have taken effect.`);
  expect(await fail("GET", (to) => to.destroy())).toBe(unreachable);
  expect(await fail("POST", (to) => to.writeHead(400).end('{"detail": "Invalid."}'))).toBe("Invalid.");
});

test("a stream that is aborted for its silence is not described in the browser's words", () => {
  expect(failureWords(AbortSignal.abort().reason)).toBe("The node did not respond in time.");
});
