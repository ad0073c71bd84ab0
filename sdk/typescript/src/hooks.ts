/**
 * Detection of programs that mock or trace `node:http`, and so must see every request.
 *
 * A library may patch a function before this module is loaded, so there is no original to compare with.
 * A function counts as unpatched if its source has a name that is private to Node.js. A wrapper, a proxy
 * and a bound function lack that name. If a new version of Node.js drops it, requests only get slower.
 */

import { channel } from "node:diagnostics_channel";
import { EventEmitter } from "node:events";
import * as http from "node:http";
import * as https from "node:https";
import process from "node:process";
import { debuglog } from "node:util";
import { IS_WORKERD } from "./workerd.js";

const IS_NODE = !IS_WORKERD && !process.versions?.deno && !process.versions?.bun;
const EVENTS = ["request.created", "request.start", "request.error", "response.finish"];
const CHANNELS = IS_NODE ? EVENTS.map((event) => channel(`http.client.${event}`)) : [];
const IS_LOGGED = IS_NODE && debuglog("http").enabled;

const SOURCES = {
  http: /^function request\(url, options, cb\) {\s*return new ClientRequest\(url, options, cb\)/,
  https: /\bReflectConstruct\(ClientRequest\b/,
  addRequest: /\bsetRequestSocket\(/,
  onSocket: /\bonSocketNT\b/,
  setHeader: /\bkOutHeaders\b/,
  end: /\bkCorked\b/,
};

/** The functions whose sources were read last, and the result. */
let last: Partial<Record<keyof typeof SOURCES, unknown>> = {};
let areOriginal = false;

/** Returns true if this is Node.js, and nothing would notice a request that bypasses `node:http` and this agent. */
export function mayBypass(agent: http.Agent & { addRequest?: unknown }): boolean {
  if (!IS_NODE || IS_LOGGED) return false;
  // A mock of the whole module may lack its other exports.
  if (http.request !== last.http && !SOURCES.http.test(sourceOf(http.request))) return false;
  const { addRequest } = agent;
  const { onSocket, setHeader, end, emit } = http.ClientRequest.prototype;
  const isUnchanged =
    http.request === last.http &&
    https.request === last.https &&
    addRequest === last.addRequest &&
    onSocket === last.onSocket &&
    setHeader === last.setHeader &&
    end === last.end;
  if (!isUnchanged) {
    last = { http: http.request, https: https.request, addRequest, onSocket, setHeader, end };
    areOriginal = Object.entries(SOURCES).every(([name, source]) =>
      source.test(sourceOf(Reflect.get(last, name))),
    );
  }
  for (const each of CHANNELS) if (each.hasSubscribers) return false;
  return areOriginal && emit === EventEmitter.prototype.emit;
}

/** A wrapper may have a `toString` that returns the source of the original. */
function sourceOf(value: unknown): string {
  return typeof value === "function" ? Function.prototype.toString.call(value) : "";
}
