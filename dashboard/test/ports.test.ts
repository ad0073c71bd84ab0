import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { expect, test } from "vitest";
import { freePorts } from "../e2e/ports.ts";

async function bindOnce(port: number): Promise<number> {
  const server = createServer().listen(port, "127.0.0.1");
  await once(server, "listening");
  const bound = (server.address() as AddressInfo).port;
  await once(server.close(), "close");
  return bound;
}

test("a free port stays free for its server while other listeners start", async () => {
  const ports = await freePorts(100);
  for (let i = 0; i < 1_000; i++) expect(ports).not.toContain(await bindOnce(0));
  for (const port of ports) expect(await bindOnce(port)).toBe(port);
});
