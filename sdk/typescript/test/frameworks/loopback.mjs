/** Keeps a process on this machine. Node.js loads this module before the worker and its SDKs. */

import dns from "node:dns";
import { syncBuiltinESMExports } from "node:module";
import net from "node:net";

/** The other hosts that the process has tried to reach. */
export const blocked = [];

function check(host = "localhost") {
  if (["127.0.0.1", "::1", "localhost"].includes(host)) return;
  blocked.push(host);
  throw new Error(`the tests may not connect to ${host}`);
}

// Every client of HTTP/1.1, HTTP/2 and TLS ends here. `net.connect` passes its arguments as one array.
const { connect } = net.Socket.prototype;
net.Socket.prototype.connect = function (...given) {
  const [first, second] = given.flat();
  check(
    typeof first === "object" ? (first.host ?? undefined) : typeof second === "string" ? second : undefined,
  );
  return connect.apply(this, given);
};

for (const resolver of [dns, dns.promises]) {
  const { lookup } = resolver;
  resolver.lookup = (host, ...rest) => {
    check(host);
    return lookup(host, ...rest);
  };
}
syncBuiltinESMExports();
