/** Reading of a request's body without consuming it. */

import { Buffer } from "node:buffer";
import { Readable } from "node:stream";
import * as zlib from "node:zlib";
import { parseJson } from "../transport.js";

/** Bytes of an encoded form that are searched for its model, and so held in memory. */
const FORM_BYTES_MAX = 32 << 20;
const FORM_MODEL =
  /form-data; ?name=(?:"model"|model)\r\n(?:[^\r\n]{1,256}\r\n){0,4}\r\n([^\r\n]{1,256})\r\n/;
/** More than the longest match of `FORM_MODEL`. */
const FORM_OVERLAP = 2048;
const DECODED_BYTES_MAX = 64 << 20;

export type Content = string | Uint8Array<ArrayBuffer>;

export interface Body {
  json: unknown;
  bytes: number;
  /** The body as it is sent, if it has been read. */
  content?: Content;
  /** The field `model` of a multipart form. */
  formModel?: string | undefined;
  /** The size of a form, if it is known. */
  formBytes?: number | undefined;
}

export const NO_BODY: Body = { json: undefined, bytes: 0 };

export function bodyOf(text: string): Body {
  const formModel = text.startsWith("--") ? FORM_MODEL.exec(text)?.[1] : undefined;
  return { json: parseJson(text), bytes: Buffer.byteLength(text), content: text, formModel };
}

/** Reads a body. A stream in `init` is replaced by its bytes if `mayBuffer`, and is otherwise left unread. */
export async function readBody(
  request: Request | undefined,
  init: RequestInit,
  mayBuffer: boolean,
  encoding: string,
): Promise<Body> {
  const { body } = init;
  if (isForm(body)) {
    const model = body.get("model");
    const formBytes = [...body.values()].reduce((sum, value) => sum + (sizeOf(value) ?? 0), 0);
    return { ...NO_BODY, formModel: typeof model === "string" ? model : undefined, formBytes };
  }
  if (typeof body === "string") return bodyOf(body);
  if (!mayBuffer) return NO_BODY;
  const bytes = new Uint8Array(
    await (body ? new Response(body) : (request?.clone() ?? new Response())).arrayBuffer(),
  );
  if (body && isStream(body)) init.body = bytes;
  const decoded = decompress(bytes, encoding.trim().toLowerCase());
  return { ...bodyOf(new TextDecoder().decode(decoded ?? bytes)), content: bytes };
}

/** Returns undefined for an unknown encoding, a corrupt body, or a result that is too large. */
function decompress(bytes: Uint8Array, encoding: string): Uint8Array | undefined {
  // Node.js has zstd from 22.15.
  const zstd = encoding === "zstd" ? Reflect.get(zlib, "zstdDecompressSync") : undefined;
  const decode = ["gzip", "x-gzip", "deflate"].includes(encoding) ? zlib.unzipSync : zstd;
  try {
    return decode?.(bytes, { maxOutputLength: DECODED_BYTES_MAX });
  } catch {
    return undefined;
  }
}

/** Reads an encoded multipart form up to its model. A stream in `init` is replaced by an equal one. */
export async function readForm(
  request: Request | undefined,
  init: RequestInit,
  headers: Headers,
): Promise<Body> {
  const formBytes = sizeOf(init.body) ?? (Number(headers.get("content-length")) || undefined);
  let stream = init.body ? new Response(init.body).body : request?.clone().body;
  if (!stream) return NO_BODY;
  if (init.body && isStream(init.body)) {
    const [searched, sent] = stream.tee();
    stream = searched;
    // A `fetch` that was given a Node.js stream may not accept a web stream.
    init.body = init.body instanceof ReadableStream ? sent : (Readable.from(sent) as unknown as BodyInit);
  }

  const reader = stream.getReader();
  let formModel: string | undefined;
  for (let bytes = 0, text = ""; formModel === undefined && bytes < FORM_BYTES_MAX; ) {
    const { done, value } = await reader.read();
    if (done) break;
    const chunk = value.subarray(0, FORM_BYTES_MAX - bytes);
    bytes += chunk.byteLength;
    text = text.slice(-FORM_OVERLAP) + Buffer.from(chunk).toString("latin1");
    formModel = FORM_MODEL.exec(text)?.[1];
  }
  // Not awaited: cancelling one branch of a tee settles only when the other one ends.
  reader.cancel().catch(() => {});
  return { ...NO_BODY, formModel, formBytes };
}

function sizeOf(body: unknown): number | undefined {
  if (body instanceof Blob) return body.size;
  const isBytes = typeof body === "string" || body instanceof ArrayBuffer || ArrayBuffer.isView(body);
  return isBytes ? Buffer.byteLength(body as string | ArrayBuffer) : undefined;
}

/** The `undici` package and `node-fetch` have their own classes. */
export function isForm(body: unknown): body is FormData {
  return Object.prototype.toString.call(body) === "[object FormData]" && Symbol.iterator in (body as object);
}

/** Returns true if the body can be read only once. */
export function isStream(body: BodyInit): boolean {
  return body instanceof ReadableStream || (typeof body === "object" && Symbol.asyncIterator in body);
}
