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

/** Returns a test of whether a function's source matches. It retains the result for the last function. */
function sourceHas(pattern: RegExp): (candidate: unknown) => boolean {
  let last: unknown;
  let matches = false;
  return (candidate) => {
    if (candidate === last) return matches;
    last = candidate;
    matches = typeof candidate === "function" && pattern.test(Function.prototype.toString.call(candidate));
    return matches;
  };
}

const isOriginal = {
  http: sourceHas(/^function request\(url, options, cb\) {\s*return new ClientRequest\(url, options, cb\)/),
  https: sourceHas(/\bReflectConstruct\(ClientRequest\b/),
  addRequest: sourceHas(/\bsetRequestSocket\(/),
  onSocket: sourceHas(/\bonSocketNT\b/),
  setHeader: sourceHas(/\bkOutHeaders\b/),
  end: sourceHas(/\bkCorked\b/),
};

/** Returns true if this is Node.js, and nothing would notice a request that bypasses `node:http` and this agent. */
export function mayBypass(agent: http.Agent): boolean {
  if (!IS_NODE || IS_LOGGED) return false;
  const request = http.ClientRequest.prototype;
  return (
    isOriginal.http(http.request) &&
    isOriginal.https(https.request) &&
    isOriginal.addRequest(Reflect.get(agent, "addRequest")) &&
    isOriginal.onSocket(request.onSocket) &&
    isOriginal.setHeader(request.setHeader) &&
    isOriginal.end(request.end) &&
    request.emit === EventEmitter.prototype.emit &&
    !CHANNELS.some((each) => each.hasSubscribers)
  );
}
