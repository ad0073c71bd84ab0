// A loopback relay in front of each node's peer port, which delays or cuts the links between nodes.

import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";

/** The offset of the caller's node id in the first message of a peer connection. See crates/link/src/hello.rs. */
const CALLER_OFFSET = 17;

const pairOf = (a: number, b: number): string => [a, b].sort().join();

export class Network {
  readonly #servers: Server[] = [];
  /** The open connections, each with its pair of nodes once the caller is known. */
  readonly #sockets = new Map<Socket, string>();
  readonly #cut = new Set<string>();

  constructor(readonly roundTripMs: (a: number, b: number) => number) {}

  /** Starts the relay for a node that listens on `port`, and returns the relay's port. */
  async relay(node: number, port: number): Promise<number> {
    const server = createServer({ noDelay: true }, (caller) => this.#accept(caller, node, port));
    this.#servers.push(server);
    await once(server.listen(0, "127.0.0.1"), "listening");
    return (server.address() as AddressInfo).port;
  }

  /** Closes the connections between two nodes, and rejects new ones. */
  cut(a: number, b: number): void {
    this.#cut.add(pairOf(a, b));
    for (const [socket, pair] of this.#sockets) if (this.#cut.has(pair)) socket.destroy();
  }

  /** Cuts every link between two sets of nodes. */
  partition(some: number[], others: number[]): void {
    for (const a of some) for (const b of others) this.cut(a, b);
  }

  /** Accepts connections on all links again. */
  restore(): void {
    this.#cut.clear();
  }

  close(): void {
    for (const server of this.#servers) server.close();
    for (const socket of this.#sockets.keys()) socket.destroy();
  }

  #accept(caller: Socket, node: number, port: number): void {
    this.#sockets.set(caller, "");
    caller.on("error", () => caller.destroy()).on("close", () => this.#sockets.delete(caller));
    caller.once("data", (hello) => {
      const from = hello[CALLER_OFFSET] ?? 0;
      if (this.#cut.has(pairOf(from, node))) return void caller.destroy();
      this.#sockets.set(caller, pairOf(from, node));
      const callee = connect({ host: "127.0.0.1", port, noDelay: true }).on("error", () => callee.destroy());
      callee.write(hello);
      forward(caller, callee, this.roundTripMs(from, node) / 2);
      forward(callee, caller, this.roundTripMs(from, node) / 2);
    });
  }
}

function forward(from: Socket, to: Socket, delayMs: number): void {
  from.on("data", (chunk) => setTimeout(() => to.write(chunk), delayMs));
  from.on("close", () => setTimeout(() => to.destroy(), delayMs));
}
