// Pure functions that generate the snippets to create and use a resource.

import type { Load } from "../api/types.ts";

/** Quotes text as one POSIX shell word. */
export function shellWord(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

function pathOf(name: string, collection = "resources"): string {
  return `/v1/${collection}/${encodeURIComponent(name)}`;
}

export function curlPut(origin: string, name: string, body: unknown, collection?: "templates"): string {
  const json = JSON.stringify(body, null, 1).replace(/\n\s*/g, " ");
  return `curl -X PUT ${shellWord(origin + pathOf(name, collection))} \\\n  --json ${shellWord(json)}`;
}

export function curlAcquire(origin: string, name: string, load: Load, waitMs: number): string {
  const json = JSON.stringify({ load, wait_ms: waitMs });
  return [
    "# 202 means still waiting: repeat with the same key. Only 200 is a grant.",
    "key=$(date +%s)-$$-$RANDOM status=202",
    'while [ "$status" = 202 ]; do',
    `  status=$(curl -s -o lease.json -w '%{http_code}' -H "Idempotency-Key: $key" \\`,
    `    ${shellWord(`${origin + pathOf(name)}/acquire`)} \\`,
    `    --json ${shellWord(json)})`,
    "done",
  ].join("\n");
}

function pythonLoad(load: Load): string {
  if (typeof load === "number") return String(load);
  const parts = Object.entries(load).map(([name, n]) => `${JSON.stringify(name)}: ${n}`);
  return `{${parts.join(", ")}}`;
}

/** A worker that waits as long as the resource allows. */
export function python(origin: string, name: string, load: Load): string {
  return [
    "import ratequeue",
    "",
    "with ratequeue.acquire(",
    `    ${JSON.stringify(name)}, load=${pythonLoad(load)},`,
    `    base_url=${JSON.stringify(origin)},`,
    ") as lease:",
    "    ...  # your request",
  ].join("\n");
}

/** One line around an LLM SDK, which also counts its retries and reports usage and 429s. */
export function pythonWrap(origin: string, name: string, limits: Record<string, unknown>): string {
  const [module, client] =
    "itpm" in limits || "otpm" in limits ? ["anthropic", "Anthropic"] : ["openai", "OpenAI"];
  return [
    "import ratequeue",
    `from ${module} import ${client}`,
    "",
    `client = ratequeue.wrap(${client}(), ${JSON.stringify(name)},`,
    `    client=ratequeue.Client(${JSON.stringify(origin)}))`,
  ].join("\n");
}
