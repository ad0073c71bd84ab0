/**
 * The usual form of an HTTP/1.1 request and of a response's head.
 *
 * The formatter and the parser return undefined for anything else, which is left to `node:http`. So
 * neither decides what is invalid, and the parser needs no state.
 */

import { Buffer } from "node:buffer";
import { VERSION } from "./data.generated.js";

const USER_AGENT = `ratequeue-typescript/${VERSION}`;
const HEAD_BYTES_MAX = 8 << 10;
/** A final status that has a body, and fields of printable ASCII. */
const HEAD = /^HTTP\/1\.1 (?!20[45]|304)[2-5]\d\d [ -~]*(?:\r\n[\w-]+: [ -~]*){1,100}$/;
/** The fields that the client reads, and those that change the framing or the connection. */
const FIELDS =
  /\n(content-length|connection|keep-alive|ratelimit|ratequeue-leader|proxy-connection|transfer-encoding|upgrade): (.*)/gi;
const LENGTH = /^\d{1,9}$/;
const VISIBLE = /^[!-~]+$/;

export interface Request {
  method: string;
  path: string;
  /** The API key, which the settings have validated. */
  key: string | undefined;
  /** The headers besides those of every request. Their names must be valid. */
  headers: Record<string, string> | undefined;
  body: string;
}

export interface Head {
  status: number;
  leader: string | undefined;
  rateLimit: string | undefined;
  /** The unparsed `Keep-Alive` header. */
  keepAlive: string | undefined;
  /** True if the connection ends after this response. */
  isLast: boolean;
  /** The offsets of the body from the start of the response. */
  bodyStart: number;
  bodyEnd: number;
}

/** Returns all headers of a request, for `node:http`. */
export function headersOf({ key, headers, body }: Request): Record<string, string | number> {
  return {
    "content-type": "application/json",
    "content-length": Buffer.byteLength(body),
    "user-agent": USER_AGENT,
    ...(key === undefined ? {} : { authorization: `Bearer ${key}` }),
    ...headers,
  };
}

/** Returns the text that `node:http` would send on a kept-alive connection. */
export function formatRequest(
  { method, path, key, headers = {}, body }: Request,
  host: string,
): string | undefined {
  if (!VISIBLE.test(path)) return undefined;
  let text = `${method} ${path} HTTP/1.1\r\ncontent-type: application/json\r\n`;
  text += `content-length: ${Buffer.byteLength(body)}\r\nuser-agent: ${USER_AGENT}\r\n`;
  if (key !== undefined) text += `authorization: Bearer ${key}\r\n`;
  for (const name of Object.keys(headers)) {
    const value = headers[name] as string;
    if (!VISIBLE.test(value)) return undefined;
    text += `${name}: ${value}\r\n`;
  }
  return `${text}Host: ${host}\r\nConnection: keep-alive\r\n\r\n${body}`;
}

/** Parses the first bytes of a response, which must include its whole head, of at most `bytesMax`. */
export function parseHead(bytes: Buffer, bytesMax: number): Head | undefined {
  const start = bytes.toString("latin1", 0, Math.min(bytesMax, HEAD_BYTES_MAX));
  const end = start.indexOf("\r\n\r\n");
  const text = start.slice(0, end);
  if (end < 0 || !HEAD.test(text)) return undefined;

  let length: string | undefined;
  let connection: string | undefined;
  let keepAlive: string | undefined;
  let leader: string | undefined;
  let rateLimit: string | undefined;
  FIELDS.lastIndex = 0;
  for (let field = FIELDS.exec(text); field; field = FIELDS.exec(text)) {
    const name = (field[1] as string).toLowerCase();
    const value = field[2] as string;
    if (name === "content-length" && length === undefined) length = value;
    else if (name === "ratelimit" && rateLimit === undefined) rateLimit = value.trim();
    else if (name === "ratequeue-leader" && leader === undefined) leader = value.trim();
    else if (name === "connection" && connection === undefined) connection = value.toLowerCase();
    else if (name === "keep-alive" && keepAlive === undefined) keepAlive = value.trim();
    else return undefined;
  }
  const isLast = connection === "close";
  if (!LENGTH.test(length ?? "") || !(isLast || (connection ?? "keep-alive") === "keep-alive"))
    return undefined;
  const status = Number(text.slice(9, 12));
  const bodyStart = end + 4;
  return { status, leader, rateLimit, keepAlive, isLast, bodyStart, bodyEnd: bodyStart + Number(length) };
}
