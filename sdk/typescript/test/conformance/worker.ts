/** The worker of the TypeScript package. sdk/conformance/driver/worker.py describes its protocol. */

import { AsyncLocalStorage } from "node:async_hooks";
import process from "node:process";
import { createInterface } from "node:readline";
import * as zlib from "node:zlib";
import { type Fetch, type FetchTarget, type Installation, type Lease, RateQueue } from "../../src/index.js";
import { openPool, type Pool, type PoolCommand } from "./deployments.js";
import { type HttpRequest, library, type OpenResponse, send } from "./http.js";
import { argument, camelCase, emit, errorFields, type Fields, leaseFields, optionsOf } from "./messages.js";

interface Command extends HttpRequest, PoolCommand {
  id: number;
  op: keyof typeof COMMANDS;
  on: number;
  options: Fields;
  inside?: number | null;
  enclosing?: Fields | null;
  resource: string;
  try?: boolean;
  raises?: boolean;
  first?: boolean;
  variables: Record<string, string>;
  args: unknown[];
  library: string;
  install: string | false;
  table: Record<string, string | null>;
  until: string | null;
  keeps: boolean;
}

/** The callback of a lease, which runs until the driver leaves it. */
class Block {
  /** Runs a function in the asynchronous context of the callback. */
  readonly run = AsyncLocalStorage.snapshot();

  constructor(
    readonly lease: Lease,
    readonly close: (raises?: boolean) => Promise<void>,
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

const objects = new Map<number, RateQueue | Block | Http | Pool | OpenResponse>();
const VARIABLES = new Set(Object.keys(process.env));
const aborts = new Map<number, AbortController>();

function abortOf({ id }: Command, abort = new AbortController()): AbortController {
  aborts.set(id, abort);
  return abort;
}

function acquire(command: Command, rq: RateQueue): Promise<Fields | null> {
  const options = { ...optionsOf(command.options), signal: abortOf(command).signal };
  return new Promise((granted, failed) => {
    const hold = (lease: Lease) =>
      new Promise<void>((leave, fail) => {
        const close = (raises = false) => {
          if (raises) fail(new Error("the work has failed"));
          else leave();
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

async function call({ method, args, options, first }: Command, target: RateQueue | Block): Promise<unknown> {
  const path = camelCase(method).split(".");
  const name = path.pop() ?? "";
  const owner = path.reduce<object>(
    (object, field) => Reflect.get(object, field),
    target instanceof Block ? target.lease : target,
  );
  const last = Object.keys(options).length > 0 ? [optionsOf(options)] : [];
  const result = await Reflect.apply(Reflect.get(owner, name), owner, [...args.map(argument), ...last]);
  if (!(result instanceof Object && Symbol.asyncIterator in result)) return result;
  if (first) return (await (result as AsyncGenerator).next()).value;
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
  leave: ({ raises }: Command, block: Block) => block.close(raises),
  call,
  limit,
  async install({ id, library: name, table, options }: Command, rq: RateQueue) {
    objects.set(id, new Http(await library(name), rq, rq.install(table, optionsOf(options))));
  },
  uninstall: (_: Command, http: Http) => http.close(),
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
  async pool(command: Command, rq: RateQueue) {
    objects.set(command.id, await openPool(command, rq));
  },
  request: (command: Command, pool: Pool) => pool.request(command, abortOf(command).signal),
  cancel: ({ on }: Command) => aborts.get(on)?.abort(),
  traits: () => ("zstdDecompressSync" in zlib ? [] : ["no-zstd"]),
  setenv: ({ variables }: Command) => void Object.assign(process.env, variables),
  async reset() {
    for (const object of [...objects.values()].reverse()) await Promise.allSettled([object.close()]);
    objects.clear();
    aborts.clear();
    for (const name of Object.keys(process.env)) if (!VARIABLES.has(name)) delete process.env[name];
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
  const commands: Command[] = [JSON.parse(line)].flat();
  for (const command of commands) {
    run(command).then(
      (result) => emit({ id: command.id, result }),
      (error) => emit({ id: command.id, error: errorFields(error) }),
    );
  }
});
