/** The connections that were taken from one agent of `node:http`. */

import type { ClientRequest, IncomingMessage } from "node:http";
import type { Socket } from "node:net";
import { Connection } from "./connection.js";

export class Connections {
  readonly #all = new Set<Connection>();
  /** The last one was used most recently. */
  #idle: Connection[] = [];
  /** The agent's sockets that were opened while nothing hooked `node:http`. Any other may be a mock. */
  readonly #genuine = new WeakSet<Socket>();

  /** Takes the socket of an unhooked request at the end of its response, if later responses look usual. */
  adopt(request: ClientRequest, response: IncomingMessage, ca: string | undefined): Connection | undefined {
    const { socket } = request;
    if (!socket?.writable || !request.shouldKeepAlive) return undefined;
    if (!request.reusedSocket) this.#genuine.add(socket);
    const isFree = request.writableFinished && this.#genuine.has(socket);
    if (!isFree || response.headers["content-length"] === undefined) return undefined;
    const connection = new Connection(socket, ca, () => {
      this.#all.delete(connection);
      this.#idle = this.#idle.filter((each) => each !== connection);
    });
    this.#all.add(connection);
    return connection;
  }

  /** Returns an idle connection that was verified with these CAs. */
  take(ca: string | undefined): Connection | undefined {
    for (let connection = this.#idle.pop(); connection; connection = this.#idle.pop()) {
      if (connection.isOpen && connection.ca === ca) return connection;
      connection.destroy();
    }
    return undefined;
  }

  /** Makes a connection available to the next request, within the limit of a `Keep-Alive` header. */
  put(connection: Connection, keepAlive: string | undefined): void {
    if (connection.keep(keepAlive)) this.#idle.push(connection);
  }

  closeIdle(): void {
    for (const connection of this.#idle.splice(0)) connection.destroy();
  }

  close(): void {
    for (const connection of this.#all) connection.destroy();
  }
}
