// Ports for servers that must know their addresses before they start.

import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";

/**
 * Returns a port that the kernel assigns to no other socket for a minute. Its last connection is in TIME_WAIT,
 * so only a server that names the port and sets SO_REUSEADDR can bind it.
 */
async function reservePort(): Promise<number> {
  const server = createServer((accepted) => accepted.end()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(connect(port, "127.0.0.1").resume(), "close");
  await once(server.close(), "close");
  return port;
}

export function freePorts(count: number): Promise<number[]> {
  return Promise.all(Array.from({ length: count }, reservePort));
}
