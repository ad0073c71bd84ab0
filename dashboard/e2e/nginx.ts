// A node with TLS and API keys behind the system's nginx, which runs deploy/examples/nginx.conf.

import { execFileSync } from "node:child_process";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { BINARY, Node, until, writeClusterFile } from "./node.ts";
import { freePorts } from "./ports.ts";

const EXAMPLE = resolve(import.meta.dirname, "../../deploy/examples/nginx.conf");
const NGINX = process.env.NGINX ?? "/usr/sbin/nginx";
/** playwright.config.ts resolves this name to 127.0.0.1. */
const HOST = "ratequeue.example";

export interface Proxied {
  origin: string;
  adminKey: string;
}

/** Returns the example with local addresses and files, inside a minimal main configuration. */
async function configuration(directory: string, port: number, nodePort: number): Promise<string> {
  const site = (await readFile(EXAMPLE, "utf8"))
    .replace(/server [\d.]+:7600/g, `server 127.0.0.1:${nodePort}`)
    .replace("listen 443", `listen 127.0.0.1:${port}`)
    .replaceAll("/etc/nginx/tls/public", `${directory}/node-1`)
    .replace("/etc/ratequeue/certs", directory);
  // An edit of the example must not make the test listen or connect beyond loopback.
  const outside = /^\s*(listen|server) (?!127\.0\.0\.1:|\{).*/m.exec(site);
  if (outside) throw new Error(`not a loopback address: ${outside[0]}`);

  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
    (kind) => `${kind}_temp_path ${directory}/temp;`,
  );
  return `daemon off; master_process off; pid ${directory}/nginx.pid; events {}
    http { access_log off; ${temporary.join(" ")}\n${site}\n}`;
}

function accepts(port: number): Promise<boolean> {
  return new Promise((done) => {
    const socket = connect(port, "127.0.0.1", () => socket.end(() => done(true)));
    socket.on("error", () => done(false));
  });
}

export async function withNginx(use: (proxied: Proxied) => Promise<void>): Promise<void> {
  const directory = await mkdtemp(join(tmpdir(), "ratequeue-nginx-"));
  const started: Node[] = [];
  try {
    const [port = 0, http = 0, peer = 0] = await freePorts(3);
    const origin = `https://${HOST}:${port}`;
    const member = { id: 1, region: "eu", http: `127.0.0.1:${http}`, peer: `127.0.0.1:${peer}` };
    const file = writeClusterFile(directory, "e2e", [member]);
    for (const command of [["ca"], ["node", "--host", HOST]]) {
      execFileSync(BINARY, ["cert", ...command, "--cluster", file, "--dir", directory], { stdio: "pipe" });
    }

    const data = join(directory, "data");
    const security = ["--certs", directory, "--auth=on"];
    const proxy = ["--public-origin", origin, "--trusted-proxy", "127.0.0.1"];
    started.push(
      new Node(["node", "--form", "--cluster", file, "--id", "1", "--data", data, ...security, ...proxy]),
    );
    const main = join(directory, "nginx.conf");
    await writeFile(main, await configuration(directory, port, http));
    const nginx = ["-e", "stderr", "-c", main];
    execFileSync(NGINX, ["-t", ...nginx], { stdio: "pipe" });
    started.push(new Node(nginx, origin, NGINX));

    const adminKey = await until(async () => (await readFile(join(data, "admin-key"), "utf8")).trim());
    await until(() => accepts(port));
    await use({ origin, adminKey });
  } finally {
    await Promise.all(started.map((each) => each.kill()));
    await rm(directory, { recursive: true, force: true });
  }
}
