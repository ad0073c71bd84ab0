// Pure functions that generate the snippets to create and use a resource.

import type { ClusterView, Load } from "../api/types.ts";
import { placeholdersOf } from "./budgets.ts";
import { ownRegion } from "./regions.ts";

/** The facts that a client needs to connect. */
export interface Target {
  /** The URL at which the browser reaches the node. */
  origin: string;
  view: ClusterView | null;
}

function nodeUrls({ view }: Target, region?: string): string[] {
  const regions = Object.entries(view?.regions ?? {}).filter(([name]) => !region || name === region);
  return regions.flatMap(([, { nodes }]) => nodes.map((node) => node.http));
}

function usesTls(target: Target): boolean {
  return [target.origin, ...nodeUrls(target)].some((url) => url.startsWith("https:"));
}

function curlCredentials(target: Target): string[] {
  return [
    ...(target.view?.requires_keys ? ['-H "Authorization: Bearer $RATEQUEUE_API_KEY"'] : []),
    ...(usesTls(target) ? [`\${RATEQUEUE_CA:+--cacert "$RATEQUEUE_CA"}`] : []),
  ];
}

/** Quotes text as one POSIX shell word. */
export function shellWord(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

function pathOf(name: string, collection = "resources"): string {
  return `/v1/${collection}/${encodeURIComponent(name)}`;
}

/** The variables of a worker, which lists all nodes of the resource's region. */
export function environment(target: Target, placement: string): string {
  const { origin, view } = target;
  const region = placement === "global" && view ? ownRegion(view) : placement;
  const all = nodeUrls(target);
  // A single node often advertises an address that is valid only in its container.
  const urls = all.length > 1 ? nodeUrls(target, region) : [origin];
  return [
    urls.length < all.length && `# The nodes of ${region}. In another region, list its nodes instead.`,
    `export RATEQUEUE_URL=${shellWord(urls.join(","))}`,
    all.length > 1 && !all.includes(origin) && `# If workers cannot reach these addresses, use ${origin}`,
    view?.requires_keys && `export RATEQUEUE_API_KEY="\${RATEQUEUE_API_KEY:?needs the acquire scope}"`,
    usesTls(target) && "# With a private CA: export RATEQUEUE_CA=/path/to/ca.crt",
  ]
    .filter(Boolean)
    .join("\n");
}

export function curlPut(target: Target, name: string, body: unknown, collection?: "templates"): string {
  const json = JSON.stringify(body, null, 1).replace(/\n\s*/g, " ");
  const url = shellWord(target.origin + pathOf(name, collection));
  return [`curl -X PUT ${url}`, ...curlCredentials(target), `--json ${shellWord(json)}`].join(" \\\n  ");
}

/** The lane and the metadata of a request. */
export interface Tenant {
  lane?: string;
  metadata?: Record<string, string>;
}

/** Returns example values for the placeholders without which these budgets reject a request. */
export function exampleTenant(budgets: string[] = []): Tenant {
  const required = budgets.flatMap(placeholdersOf).filter(({ fallback }) => fallback === undefined);
  const keys = required.flatMap(({ field }) => /^metadata\.(.+)/.exec(field)?.[1] ?? []);
  return {
    ...(required.some(({ field }) => field === "lane") && { lane: "example" }),
    ...(keys.length > 0 && { metadata: Object.fromEntries(keys.map((key) => [key, "example"])) }),
  };
}

/** Acquires and releases a lease, through the first node that responds. */
export function curlAcquire(
  target: Target,
  name: string,
  load: Load,
  waitMs: number,
  tenant: Tenant = {},
): string {
  const json = JSON.stringify({ load, ...tenant, wait_ms: waitMs });
  return [
    "post() {",
    `  for url in $(echo "$RATEQUEUE_URL" | tr , ' '); do`,
    "    reply=$(curl -sS --connect-timeout 2 -m 25 -w ' %{http_code}' \\",
    ...curlCredentials(target).map((option) => `      ${option} \\`),
    '      -H "Idempotency-Key: $key" "$url$1" --json "$2") || true',
    `    code=\${reply##* }`,
    "    case $code in 2?? | 4??) break ;; esac",
    "  done",
    "}",
    "# 202 means still waiting: retry with the same key.",
    "key=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ') code=202",
    'while [ "$code" = 202 ]; do',
    `  post ${shellWord(`${pathOf(name)}/acquire`)} \\`,
    `    ${shellWord(json)}`,
    "done",
    'if [ "$code" = 200 ]; then',
    `  lease=$(printf %s "$reply" | cut -s -d'"' -f4)`,
    "  echo granted  # your request",
    `  post "/v1/leases/$lease/release" '{}'`,
    "fi",
    '[ "$code" = 200 ] || { echo "$reply" >&2; false; }',
  ].join("\n");
}

function pythonLoad(load: Load): string {
  if (typeof load === "number") return String(load);
  const parts = Object.entries(load).map(([name, n]) => `${JSON.stringify(name)}: ${n}`);
  return `{${parts.join(", ")}}`;
}

function pythonArguments(tenant: Tenant): string {
  return Object.entries(tenant)
    .map(([name, value]) => `, ${name}=${JSON.stringify(value)}`)
    .join("");
}

/** A worker that waits as long as the resource allows. */
export function python(name: string, load: Load, tenant: Tenant = {}): string {
  return [
    "import ratequeue",
    "",
    `with ratequeue.acquire(${JSON.stringify(name)}, load=${pythonLoad(load)}${pythonArguments(tenant)}) as lease:`,
    "    ...  # your request",
  ].join("\n");
}

/** One line around an LLM SDK, which also counts its retries and reports usage and 429s. */
export function pythonWrap(name: string, limits: Record<string, unknown>, tenant: Tenant = {}): string {
  const [module, client] =
    "itpm" in limits || "otpm" in limits ? ["anthropic", "Anthropic"] : ["openai", "OpenAI"];
  return [
    "import ratequeue",
    `from ${module} import ${client}`,
    "",
    `client = ratequeue.wrap(${client}(), ${JSON.stringify(name)}${pythonArguments(tenant)})`,
  ].join("\n");
}
