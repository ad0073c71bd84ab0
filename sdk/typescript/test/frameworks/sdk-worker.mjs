/** Makes the calls of the table. `sdk/python/tests/frameworks/sdk_worker.py` describes its jobs. */

import { RateQueue, RateQueueError } from "../../build/src/index.js";
import { serve } from "./jobs.mjs";
import { CALLS } from "./sdks.mjs";

const HEADERS = {
  "error.headers": (error) => error.headers,
  "error.rawResponse.headers": (error) => error.rawResponse?.headers,
  "error.$response.headers": (error) => error.$response?.headers,
  "error.lastError.responseHeaders": (error) => error.lastError?.responseHeaders,
  "error.responseHeaders": (error) => error.responseHeaders,
};
const rq = new RateQueue();

function recognize(error) {
  if (error instanceof RateQueueError) return { source: "error", code: error.code, budget: error.budget };
  for (const [source, read] of Object.entries(HEADERS)) {
    const headers = new Headers(read(error));
    const [code, budget] = ["ratequeue-error", "ratequeue-budget"].map((name) => headers.get(name));
    if (code) return { source, code, budget };
  }
  // Google's `ApiError` has no headers, and its message is the response's body.
  if (error.name !== "ApiError") return {};
  const body = JSON.parse(error.message);
  return { source: "JSON.parse(error.message)", code: body.error.status, budget: body.budget };
}

async function read(call, send) {
  const result = await send(call);
  if (!call.stream) return result;
  const parts = [];
  for await (const part of result) parts.push(part);
  return parts;
}

await serve(async ({ sdk, client, url, model, stream, resource, timeout_s, provider, prefix, variable }) => {
  const options = { timeoutMs: timeout_s * 1000 };
  const installed = client === "install" ? rq.install({ [prefix]: resource }, options) : undefined;
  if (installed && variable) process.env[variable] = url;
  const fetch =
    client === "fetch" ? rq.fetch(resource, { ...options, ...(provider && { provider }) }) : undefined;
  try {
    const call = { url, model, stream, fetch, isProxied: client === "proxy" };
    return { text: JSON.stringify(await read(call, CALLS[sdk])) };
  } catch (error) {
    return {
      error: error.constructor.name,
      message: String(error.message).slice(0, 500),
      ...recognize(error),
    };
  } finally {
    installed?.uninstall();
    delete process.env[variable];
  }
});
