/** The worker of the TypeScript package. sdk/conformance/driver/worker.py describes its protocol. */

import { AsyncLocalStorage } from "node:async_hooks";
import process from "node:process";
import { createInterface } from "node:readline";
import * as zlib from "node:zlib";
import { type Fetch, type FetchTarget, type Installation, type Lease, RateQueue } from "../../src/index.js";
import { type HttpRequest, library, type OpenResponse, send } from "./http.js";
import { argument, camelCase, emit, errorFields, type Fields, leaseFields, optionsOf } from "./messages.js";

interface Command extends HttpRequest {
  id: number;
  op: keyof typeof COMMANDS;
  on: number;
  options: Fields;
  inside?: number | null;
  enclosing?: Fields | null;
  resource: string;
  try?: boolean;
  args: unknown[];
  library: string;
  install: string | false;
  until: string | null;
  keeps: boolean;
}

/** The callback of a lease, which runs until the driver leaves it. */
class Block {
  /** Runs a function in the asynchronous context of the callback. */
  readonly run = AsyncLocalStorage.snapshot();

  constructor(
    readonly lease: Lease,
    readonly close: () => Promise<void>,
  ) {}
}

/** An HTTP client, with the client that limits it. */
class Http {
  constructor(
    readonly fetch: Fetch,
    readonly rq: RateQueue,
    private readonly installation?: Installation,
  ) {}

  close(): void {
    this.installation?.uninstall();
  }
}

const objects = new Map<number, RateQueue | Block | Http | OpenResponse>();
const aborts = new Map<number, AbortController>();

function abortOf({ id }: Command, abort = new AbortController()): AbortController {
  aborts.set(id, abort);
  return abort;
}

function acquire(command: Command, rq: RateQueue): Promise<Fields | null> {
  const options = { ...optionsOf(command.options), signal: abortOf(command).signal };
  return new Promise((granted, failed) => {
    const hold = (lease: Lease) =>
      new Promise<void>((leave) => {
        const close = () => {
          leave();
          return left;
        };
        objects.set(command.id, new Block(lease, close));
        granted(leaseFields(lease));
      });
    const tryAndHold = async () => {
      await using lease = await rq.tryAcquire(command.resource, options);
      await (lease ? hold(lease) : granted(null));
    };
    const left: Promise<void> = command.try ? tryAndHold() : rq.acquire(command.resource, options, hold);
    left.catch(failed);
  });
}

async function call({ method, args, options }: Command, target: RateQueue | Block): Promise<unknown> {
  const path = camelCase(method).split(".");
  const name = path.pop() ?? "";
  const owner = path.reduce<object>(
    (object, field) => Reflect.get(object, field),
    target instanceof Block ? target.lease : target,
  );
  const last = Object.keys(options).length > 0 ? [optionsOf(options)] : [];
  const result = await Reflect.apply(Reflect.get(owner, name), owner, [...args.map(argument), ...last]);
  if (!(result instanceof Object && Symbol.asyncIterator in result)) return result;
  const items = [];
  for await (const item of result as AsyncIterable<unknown>) items.push(item);
  return items;
}

async function limit(command: Command, rq: RateQueue): Promise<void> {
  const [resource, options] = [
    argument(command.resource) as FetchTarget & string,
    optionsOf(command.options),
  ];
  const inner = await library(command.library);
  const http = command.install
    ? new Http(inner, rq, rq.install({ [command.install]: resource }, options))
    : new Http(rq.fetch(resource, command.library === "fetch" ? options : { ...options, fetch: inner }), rq);
  objects.set(command.id, http);
}

const COMMANDS = {
  connect({ id, options }: Command) {
    objects.set(
      id,
      new RateQueue({ ...optionsOf(options), logger: { warn: (warning) => emit({ warning }) } }),
    );
  },
  acquire,
  read: (_: Command, block: Block) => leaseFields(block.lease),
  leave: (_: Command, block: Block) => block.close(),
  call,
  limit,
  async send(command: Command, http: Http) {
    const response = await send(http.fetch, command, abortOf(command));
    objects.set(command.id, response);
    return response.head;
  },
  async receive(command: Command, response: OpenResponse) {
    abortOf(command, response.abort);
    const body = await response.read(command.until);
    return command.keeps ? body.toString("base64") : "";
  },
  discard: (_: Command, response: OpenResponse) => response.close(),
  cancel: ({ on }: Command) => aborts.get(on)?.abort(),
  traits: () => ("zstdDecompressSync" in zlib ? [] : ["no-zstd"]),
  async reset() {
    for (const object of [...objects.values()].reverse()) await Promise.allSettled([object.close()]);
    objects.clear();
    aborts.clear();
  },
};

async function run(command: Command): Promise<unknown> {
  const target = objects.get(command.on);
  const plain = () => COMMANDS[command.op](command, target as never);
  const rq = target instanceof Http ? target.rq : (target as RateQueue);
  const { enclosing, inside } = command;
  const work = enclosing ? () => rq.options(optionsOf(enclosing), plain) : plain;
  return inside ? (objects.get(inside) as Block).run(work) : work();
}

createInterface({ input: process.stdin }).on("line", (line) => {
  const command: Command = JSON.parse(line);
  run(command).then(
    (result) => emit({ id: command.id, result }),
    (error) => emit({ id: command.id, error: errorFields(error) }),
  );
});
