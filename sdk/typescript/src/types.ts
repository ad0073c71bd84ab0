/**
 * The public types. Definitions and responses use the field names of the HTTP API, and
 * `generate-types.mjs` generates their types from the OpenAPI document.
 */

import type { Limit, Resource } from "./api.generated.js";

export type * from "./api.generated.js";

/** A tenant or a user: any text, or an integer. `42` and `"42"` are the same. */
export type Id = string | number | bigint;

/** The weight of an acquire: an integer, or one integer per dimension. */
export type Load = number | Readonly<Record<string, number>>;

/** The complete usage in parts that do not overlap, such as `{ input: 200, cache_read: 800, output: 100 }`. */
export type Billed = Readonly<Record<string, number>>;

/** A resource, or a pool: up to 16 resources in order of preference, of which the first to be free grants. */
export type Target = string | readonly string[];

/** Milliseconds, or text with units such as `"1m30s"`. */
export type Duration = number | string;

/** Behavior of an acquire while no node responds. */
export type OnUnavailable =
  | "deny"
  | "allow"
  | {
      /** The share of each limit that this process may use alone: 1 / (number of processes). */
      local: number;
      /** Limits to use until they have been read from a node. */
      limits?: Readonly<Record<string, Limit>> | undefined;
    };

export interface ClientOptions {
  /**
   * Node URLs, as a list or comma-separated, or `off` to grant everything without a node.
   * Default: `RATEQUEUE_URL`, or `http://127.0.0.1:7600`.
   */
  url?: string | readonly string[] | undefined;
  /** The API key, or `@path` of a file that contains it. Default: `RATEQUEUE_API_KEY`. */
  apiKey?: string | undefined;
  /** Path of a PEM file with the only certificate authorities to trust. Default: `RATEQUEUE_CA`. */
  ca?: string | undefined;
  /** How long a request is retried while no node completes it. Default: 20 s. */
  retryTimeoutMs?: Duration | undefined;
  /** Default: `deny`. */
  onUnavailable?: OnUnavailable | undefined;
  /**
   * Callbacks, `await using` and `fetch` do not wait for the release of successful work. A process that
   * is killed or frozen right afterwards is billed its reservation. It has no effect in Cloudflare
   * Workers. Default: `RATEQUEUE_BACKGROUND_RELEASE`, or false.
   */
  backgroundRelease?: boolean | undefined;
  /** Receives warnings. Default: `console`. */
  logger?: { warn(message: string): void } | undefined;
}

/** The state of one limit at the time of a decision. */
export interface LimitStatus {
  /** The units that are left; for spend, in millionths. */
  remaining: number;
  /** Time until the next unit is free, or a calendar window resets. Absent for slots and an unused limit. */
  resetAfterMs?: number;
}

/** The state of one limit of a budget. */
export interface BudgetStatus extends LimitStatus {
  /** The units of a whole window; for spend, in millionths. */
  quota?: number;
}

export interface TryAcquireOptions {
  /** Default: 1. */
  load?: Load | undefined;
  /** 0 (first) to 9 (last). Default: 5. */
  priority?: number | undefined;
  /** The tenant or kind of traffic. Lanes of the same priority share the resource fairly. */
  lane?: Id | undefined;
  /** Time to live, renewed by heartbeats. Default: the resource's `lease.default_ttl_ms`. */
  ttlMs?: Duration | undefined;
  /** Identifies this one acquire. Default: a random key. */
  idempotencyKey?: string | undefined;
  /** At most 16 pairs of strings that are listed with the lease, and may select budgets. */
  metadata?: Readonly<Record<string, string>> | undefined;
  /** Cancels the acquire, which then rejects with the signal's reason. A granted lease is unaffected. */
  signal?: AbortSignal | undefined;
  /** Overrides the client's setting. */
  onUnavailable?: OnUnavailable | undefined;
  /** Overrides the client's setting. `tryAcquire` defaults to 1 s. */
  retryTimeoutMs?: Duration | undefined;
}

export interface AcquireOptions extends TryAcquireOptions {
  /**
   * Maximum time in the queue. If the resource sets `queue.max_wait_ms`, that is both the default and the
   * upper bound. Otherwise the default is ten minutes. A request of `fetch` or `install` waits out a provider's
   * outage only if it has a timeout.
   */
  timeoutMs?: Duration | undefined;
  /** Called after each poll that finds the request still queued. */
  onWait?: ((status: { position: number; retryAfterMs: number }) => void) | undefined;
}

/** The options that can apply to many requests. */
export interface RequestOptions extends Omit<AcquireOptions, "load" | "idempotencyKey" | "signal"> {
  /**
   * Called for each HTTP attempt that had a lease, once the server has answered its release or the release
   * has failed. Its errors are logged. The callbacks of enclosing options are called too.
   */
  onRelease?: OnRelease | undefined;
}

export type OnRelease = (info: ReleaseInfo) => unknown;

/** The figures of one HTTP attempt. */
export interface ReleaseInfo {
  /** For a pool, the member that granted the lease. */
  resource: string;
  /** The model that the request names. */
  model: string | undefined;
  /** The lane as text, without percent-encoding. */
  lane: string;
  metadata: Readonly<Record<string, string>>;
  /** The time from the acquire to the grant. */
  waitedMs: number;
  /** The spend in whole currency. Undefined without one, or without the server's answer. 0 if another lease pays. */
  cost: number | undefined;
  /** The part of `cost` that is an estimate. */
  estimatedCost: number | undefined;
  /** The billed units, by dimension. */
  usage: Billed;
  /** The state of each budget's limits after the grant, with `cost` in place of the reservation. */
  budgets: Readonly<Record<string, Readonly<Record<string, BudgetStatus>>>>;
}

/**
 * Returns the price of a request in whole currency, or undefined to have the resource's prices apply. `model` is
 * the request's. If part of the usage is a guess, the function is called again with only the known units.
 */
export type Cost = (
  model: string | undefined,
  usage: CostUsage,
  details: CostDetails,
) => number | string | null | undefined;

/** The billed units in parts that do not overlap, without the prefix of a service tier or a region. */
export type CostUsage = Billed & Readonly<Record<"input" | "output" | "cache_read" | "cache_write", number>>;

/** The parts of a response that may decide its price. */
export interface CostDetails {
  /** The service tier that prefixes the billed tokens, such as `priority`. Undefined for the standard tier. */
  serviceTier: string | undefined;
  /** The region that prefixes the billed tokens, `us` or `eu`. Undefined unless it has its own prices. */
  region: string | undefined;
  /** The model that the response names, which may have a date. */
  model: string | undefined;
  /** The provider's own last usage object. */
  usage: Readonly<Record<string, unknown>> | undefined;
  /** Undefined if no response has arrived. The headers are then empty. */
  status: number | undefined;
  headers: Headers;
}

/** The state of one rate limit, as reported by the provider. */
export interface Observation {
  /** The units that the provider has left. */
  remaining: number;
  /** The provider's own quota for the same cost and window. The pace of an adaptive resource follows it. */
  limit?: number | undefined;
  /** The time until the provider resets this quota. `remaining` has no effect after that. */
  reset_ms?: number | undefined;
}

/** A report about the provider's response. */
export interface Feedback {
  /** `throttled` slows down or pauses all clients of the resource. Only a stated `ok` raises an open quota. */
  outcome?: "ok" | "failed" | "throttled" | undefined;
  /** The delay that the provider asked for. */
  retryAfterMs?: number | undefined;
  /** The provider's rate-limit headers, by limit name. */
  observed?: Readonly<Record<string, Observation>> | undefined;
}

/** A number of units. Money is an integer of millionths, or currency as text with a decimal point: `"2.50"`. */
export type Amount = number | string;

/** The body of a put. Money may be currency, and `limits` may come from a plan or a template. */
export type Definition = Partial<Resource<Amount>>;

export interface Template extends Omit<Definition, "plan"> {
  /** A prefix and `*`, such as `user:*`. A template without it is a plan. */
  match?: string;
}

/** The options of every change of a definition. */
export interface ChangeOptions {
  /** Returns the result or throws the error of the change, without making it. */
  dryRun?: boolean | undefined;
  /**
   * Allows a change that drops spend, the usage of a window of a day or more, or an instance's pause.
   * Without it, such a change throws `Conflict` with the code `usage-would-be-lost`.
   */
  discardUsage?: boolean | undefined;
}

export interface PatchOptions extends ChangeOptions {
  /** Changes only this version. */
  ifVersion?: number | undefined;
}

export interface PutOptions extends PatchOptions {
  /** Requires that the definition does not exist. */
  createOnly?: boolean | undefined;
  /** Every omitted field but `plan` follows the template, or has its default. */
  replace?: boolean | undefined;
}

/** The body of a patch. A `plan` of `null` leaves the plan. */
export type Changes = Patch<Definition> & {
  /** The own fields that follow the plan or template again, such as `limits.rpm.quota`, or `*` for all. */
  follow?: readonly string[];
  /** Budgets to add. Those that the list inherits go on following the template. */
  add_budgets?: readonly string[];
  add_shadow_budgets?: readonly string[];
};

/** A JSON merge patch: `null` restores a default or removes a limit or a lane. A list is replaced. */
export type Patch<T> = {
  [K in keyof T]?:
    | (NonNullable<T[K]> extends readonly unknown[]
        ? T[K]
        : NonNullable<T[K]> extends object
          ? Patch<NonNullable<T[K]>>
          : T[K])
    | null;
};

export interface DailyUsageOptions {
  /** Selects the resources whose names start with this text. */
  prefix?: string | undefined;
  lane?: Id | undefined;
  from?: string | undefined;
  to?: string | undefined;
  /** Default: `day`. */
  period?: "day" | "month" | "auto" | undefined;
  /** Returns the rows of a report that may lack usage, and logs its gaps as warnings. Default: false. */
  allowPartial?: boolean | undefined;
}
