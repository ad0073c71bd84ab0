/** Seeded requests and responses on a kept-alive connection, with `node:http` as the oracle. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent, request } from "node:http";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { type TestContext, test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { VERSION } from "../src/data.generated.js";
import { Nodes } from "../src/nodes.js";
import { Settings } from "../src/settings.js";
import { Cancellation } from "../src/time.js";
import { type Call, parseJson, Transport } from "../src/transport.js";
import { parsesDuring } from "./parses.js";

const CASES = 250;
const TIMEOUT_MS = 20_000;
const GET: Call = { method: "GET", path: "/", subject: "" };

/** A response as latin1 text, in the pieces in which it is written. */
interface Script {
  pieces: string[];
  closes?: boolean;
}
const OK: Script = { pieces: ["HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}"] };

class Random {
  constructor(private state: number) {}

  below(bound: number): number {
    this.state = (Math.imul(this.state, 1664525) + 1013904223) >>> 0;
    return Math.floor((this.state / 2 ** 32) * bound);
  }

  pick<T>(...choices: T[]): T {
    return choices[this.below(choices.length)] as T;
  }

  /** Returns the usual value five times out of six. */
  mostly<T>(usual: T, ...others: T[]): T {
    return this.below(6) > 0 ? usual : this.pick(...others);
  }
}

/** Serves `state.script` for each request, and records the last request and its socket. */
async function serveScripts(t: TestContext) {
  const state = { script: OK, request: "", socket: undefined as Socket | undefined, done: Promise.resolve() };
  const play = async (socket: Socket, { pieces, closes }: Script) => {
    for (const piece of pieces) {
      socket.write(piece, "latin1");
      // The client reads each piece before the next one is written.
      await turn().then(turn);
    }
    if (closes) socket.end();
  };
  const server = createServer({ noDelay: true }, (socket) => {
    let text = "";
    socket.on("error", () => {});
    socket.on("data", (chunk) => {
      text += chunk.toString("latin1");
      const length = Number(/content-length: (\d+)/.exec(text)?.[1]);
      if (text.length !== text.indexOf("\r\n\r\n") + 4 + length) return;
      Object.assign(state, { request: text, socket, done: play(socket, state.script) });
      text = "";
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return { state, url: `http://127.0.0.1:${(server.address() as AddressInfo).port}` };
}

interface Sender {
  send(call: Call): Promise<object>;
  close(): void;
}

function client(url: string): Sender {
  const transport = new Transport(new Settings({ url, apiKey: "key" }), new Nodes([url]));
  const send = async (call: Call) => {
    const reply = await transport.send(url, call, TIMEOUT_MS, new Cancellation());
    if ("failure" in reply) return { error: reply.reason };
    return { status: reply.status, leader: reply.leader, rateLimit: reply.rateLimit, body: reply.body };
  };
  return { send, close: () => transport.close() };
}

function oracle(url: string): Sender {
  const agent = new Agent({ keepAlive: true, timeout: 30_000 });
  const send = ({ method, path, body, headers: extra }: Call) =>
    new Promise<object>((resolve) => {
      const text = body ? JSON.stringify(body) : "";
      const headers = {
        "content-type": "application/json",
        "content-length": Buffer.byteLength(text),
        "user-agent": `ratequeue-typescript/${VERSION}`,
        authorization: "Bearer key",
        ...extra,
      };
      const fail = (error: Error) => resolve({ error: error.message.trim() });
      const sent = request(url, { method, path, headers, agent }, (response) => {
        const chunks: Buffer[] = [];
        response.on("error", fail).on("data", (chunk) => chunks.push(chunk));
        response.on("end", () => {
          const { "ratequeue-leader": leader, ratelimit: rateLimit } = response.headers;
          const body = parseJson(Buffer.concat(chunks).toString());
          resolve({ status: response.statusCode, leader, rateLimit, body });
        });
      });
      sent.on("error", fail).end(text);
    });
  return { send, close: () => agent.destroy() };
}

/** Returns a valid response, as a node or a gateway may send it. */
function validResponse(random: Random): Script {
  const status = random.mostly(random.pick(200, 202, 429, 503), 204, 205, 304, 599, 999);
  const json = JSON.stringify({ text: "aé€😀\r\n".repeat(random.mostly(random.below(9), 20_000)) });
  const content = [204, 205, 304].includes(status) ? "" : random.mostly(json, "", "<html>");
  let body = Buffer.from(content).toString("latin1");
  const framing = body ? random.mostly("length", "chunked", "close") : "length";
  const fields: [string, string][] = [["date", "Mon, 04 Jan 2027 13:21:58 GMT"]];
  if (framing === "length") fields.push(["content-length", `${status === 304 ? 7 : body.length}`]);
  if (framing === "chunked") {
    fields.push(["transfer-encoding", "chunked"]);
    body = `1\r\n${body[0]}\r\n${(body.length - 1).toString(16)}\r\n${body.slice(1)}\r\n0\r\n\r\n`;
  }
  for (let count = random.below(4); count > 0; count--) {
    const usual = random.pick<[string, string]>(
      ["ratelimit", random.mostly('"rpm";r=5;t=37', "", "  padded  ", "caf\xe9", "a\tb")],
      ["ratequeue-leader", `http://node-${random.below(9)}:7600`],
      ["connection", random.mostly("keep-alive", "close", "Close", "x, close", "Keep-Alive")],
      ["keep-alive", random.pick("timeout=1", "timeout=60, max=9", "max=9")],
      ["x-ratelimit", "content-length: 1"],
    );
    fields.push(random.mostly(usual, ["x-long", "x".repeat(random.pick(9000, 20_000))], ["upgrade", "h2c"]));
  }
  const lines = fields.map(([name, value]) => {
    const line = `${random.mostly(name, name.toUpperCase())}:${random.below(30) > 0 ? " " : ""}${value}\r\n`;
    return { line, rank: random.below(100) };
  });
  const sorted = lines.sort((a, b) => a.rank - b.rank).map(({ line }) => line);
  const early = random.mostly("", "HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 103 Hints\r\nlink: </>\r\n\r\n");
  const version = random.below(20) > 0 ? "1.1" : "1.0";
  const text = `${early}HTTP/${version} ${status} ${random.mostly("OK", "")}\r\n${sorted.join("")}\r\n${body}`;
  const cuts = Array.from({ length: random.pick(0, 0, 1, 3) }, () => random.below(text.length));
  const ends = [...cuts.sort((a, b) => a - b), text.length];
  return {
    pieces: ends.map((end, index) => text.slice(ends[index - 1] ?? 0, end)),
    closes: framing === "close",
  };
}

/** Returns a response with one change, after which the server closes the connection. */
function corruptResponse(random: Random): Script {
  const text = [
    "HTTP/1.1 200 OK",
    'ratelimit: "rpm";r=5',
    "content-length: 11",
    "ratequeue-leader: http://node",
    "",
    '{"a":"abc"}',
  ].join("\r\n");
  const at = random.below(text.length + 1);
  const field = random.pick(
    "content-length: 11",
    "content-length: 2",
    "transfer-encoding: chunked",
    " folded",
  );
  const char = random.pick(..."\r\n\0\t\x7f\xff :+-.019x_");
  const changed = random.pick(
    text.slice(0, at),
    text.slice(0, at) + char + text.slice(at),
    text.slice(0, at) + char + text.slice(at + 1),
    text.slice(0, at) + text.slice(at + 1),
    text.replace("\r\n\r\n", `\r\n${field}\r\n\r\n`),
    text.replace("11", random.pick("011", "+11", "11 ", "0xb", "1e1", "11, 11", "-1", "", "9".repeat(30))),
  );
  return { pieces: [changed], closes: true };
}

for (const [name, responseOf] of Object.entries({ valid: validResponse, corrupt: corruptResponse })) {
  test(`${name} responses have the result that node:http gives, and leave the connection as it does`, async (t) => {
    const { state, url } = await serveScripts(t);
    const random = new Random(1);
    const outcomeOf = async (sender: Sender, script: Script) => {
      state.script = OK;
      await sender.send(GET);
      const { socket } = state;
      state.script = script;
      let result: object = {};
      const parses = await parsesDuring(async () => (result = await sender.send(GET)));
      assert.equal(state.socket, socket);
      await state.done;
      if (script.closes && socket && !socket.closed) await new Promise((done) => socket.on("close", done));
      state.script = OK;
      const next = await sender.send(GET);
      sender.close();
      return { parses, outcome: { result, next, isReused: state.socket === socket } };
    };
    let direct = 0;
    for (let number = 0; number < CASES; number++) {
      const script = responseOf(random);
      const expected = await outcomeOf(oracle(url), script);
      const actual = await outcomeOf(client(url), script);
      const shown = JSON.stringify(script.pieces.map((piece) => piece.slice(0, 400)));
      assert.deepEqual({ shown, ...actual.outcome }, { shown, ...expected.outcome });
      if (actual.parses === 0) direct++;
    }
    assert.ok(direct > CASES / 10 && direct < CASES * 0.9, `${direct} responses bypassed node:http`);
  });
}

test("requests have the bytes that node:http sends, and fail where it fails", async (t) => {
  const { state, url } = await serveScripts(t);
  const [ours, theirs] = [client(url), oracle(url)];
  t.after(() => [ours, theirs].map((each) => each.close()));
  const random = new Random(2);
  const text = () =>
    random.mostly("a%20b~", "a b", "a\r\nx-injected: 1", "a\n", "\0", "é", "€", "\ud800", "\t");
  const bytesOf = async (sender: Sender, call: Call) => {
    await sender.send(GET);
    return sender.send(call).then(
      () => state.request,
      (error) => error.code,
    );
  };
  const codes = new Set<string>();
  for (let number = 0; number < CASES; number++) {
    const call = {
      method: random.pick("GET", "POST", "PUT", "PATCH", "DELETE"),
      path: `/v1/${text()}?lane=${text()}`,
      subject: "",
      body: random.pick(undefined, { metadata: text() }),
      headers: random.pick<Record<string, string>>({}, { "idempotency-key": text() }),
    };
    const expected = await bytesOf(theirs, call);
    assert.equal(await bytesOf(ours, call), expected);
    if (expected.startsWith("ERR_")) codes.add(expected);
  }
  assert.deepEqual([...codes].sort(), ["ERR_INVALID_CHAR", "ERR_UNESCAPED_CHARACTERS"]);
});

test("a response above 64 MiB fails", async (t) => {
  const { state, url } = await serveScripts(t);
  const ours = client(url);
  t.after(() => ours.close());
  await ours.send(GET);
  const size = (64 << 20) + 1;
  state.script = { pieces: [`HTTP/1.1 200 OK\r\ncontent-length: ${size}\r\n\r\n`, " ".repeat(size)] };
  assert.deepEqual(await ours.send(GET), { error: "the response is too large" });
});
