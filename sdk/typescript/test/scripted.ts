/** The scripted replies of `sdk/conformance`. */

import type { ServerResponse } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

/** Sends a reply such as `after 300: 503 no-quorum`. `bodies` replaces the bodies of some states and codes. */
export async function playReply(
  script: string,
  response: ServerResponse,
  ttlMs = 60_000,
  bodies: Record<string, object> = {},
): Promise<unknown> {
  const [, delay, reply = ""] = /^(?:after (\d+): )?(.*)$/.exec(script) ?? [];
  if (delay) await sleep(Number(delay));
  const { socket } = response;
  if (reply === "hang") return;
  if (reply === "reset") return socket?.resetAndDestroy();
  if (reply === "cut") return socket?.end();
  if (reply === "cut-head") return socket?.end("HTTP/1.1 200 OK\r\ncontent-le");
  if (reply === "cut-body") return socket?.end('HTTP/1.1 200 OK\r\ncontent-length: 500\r\n\r\n{"id":');

  const [status, state = ""] = reply.split(" ");
  const lease = { id: "g.1", resource: "r", state, added_later: true };
  const known: Record<string, object | string> = {
    held: { ...lease, fencing_token: 7, expires_in_ms: ttlMs },
    waiting: { ...lease, position: 1, retry_after_ms: 50 },
    released: lease,
    html: "<html>no node</html>",
    empty: "",
    ...bodies,
  };
  const body = known[state] ?? { code: state, detail: "as scripted" };
  response.writeHead(Number(status), { location: "/elsewhere" });
  return response.end(typeof body === "string" ? body : JSON.stringify(body));
}
