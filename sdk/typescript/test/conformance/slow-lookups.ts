/** Preloaded into a worker, resolves `127.0.0.1.localhost` to its address: first after 3 s, and later after 1.5 s. */

import dns from "node:dns";

const { lookup } = dns;
let delayMs = 3000;

Object.assign(dns, {
  lookup(host: string, options: dns.LookupOptions, callback: () => void) {
    setTimeout(() => lookup(host.replace(/\.localhost$/, ""), options, callback), delayMs);
    // Still above the 1 s of a health check, but with a margin for a busy machine.
    delayMs = 1500;
  },
});
