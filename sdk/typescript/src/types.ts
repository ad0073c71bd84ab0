/** Public option and response types. Response types use the field names of the HTTP API. */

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

/** Known values of a string field, to which a newer server may add. */
type Open<T extends string> = T | (string & Record<never, never>);

/** A number of units. Money is an integer of millionths, or currency as text with a decimal point: `"2.50"`. */
export type Amount = number | string;

export interface Limit<A extends Amount = number> {
  kind: Open<"rate" | "concurrency">;
  quota: A;
  window_ms?: number;
  /** In place of `window_ms`: the calendar period at whose start a `fixed_window` resets. */
  period?: Open<"minute" | "hour" | "day" | "week" | "month">;
  /** The IANA time zone of `period`. Default: `UTC`. */
  time_zone?: string;
  algorithm?: Open<"sliding_window" | "token_bucket" | "fixed_window">;
  burst?: A;
  /** The burst that a preset chose. Unless you set another `burst`, no window admits more than `quota`. */
  preset_burst?: number;
  overdraft?: boolean;
  /** `one`, `load`, the name of a dimension, or in a budget `spend`. */
  cost?: Open<"one" | "load" | "spend">;
  true_up?: Open<"both" | "debit_only" | "none">;
}

/** An omitted field comes from the entries of shorter prefixes. An empty `max` means no ceiling. */
export interface Lane<A extends Amount = number> {
  /** Share of the granted load while lanes compete: 1 (default) to 1,000. */
  weight?: number;
  /** The most that the lane may use, by limit name. */
  max?: Record<string, A>;
  /** The units that other lanes cannot take, by limit name. */
  reserve?: Record<string, A>;
  max_waiting?: number;
}

/** A definition with all of its limits. */
export interface Resource<A extends Amount = number> {
  limits: Record<string, Limit<A>>;
  /** The template that this resource follows, whatever its name; `""` for none. */
  plan?: string;
  placement?: string;
  /** `fast` lets nodes grant from reserved blocks without waiting for a commit. Default: `committed`. */
  grants?: Open<"committed" | "fast">;
  queue?: {
    max_waiting?: number;
    /** If it is unset, an acquire waits for its `timeoutMs`, or ten minutes without one. */
    max_wait_ms?: number;
    claim_ms?: number;
    /** Rejects an acquire at once if it cannot be granted within its wait. Default: false. */
    fail_fast?: boolean;
  };
  lease?: { default_ttl_ms?: number; max_ttl_ms?: number };
  feedback?: {
    max_pause_ms?: number;
    headroom_percent?: number;
    /** Gives each rate limit a pace that follows the provider, up to its quota. Default: false. */
    adaptive?: boolean;
  };
  /** Settings by lane name. A prefix such as `pro:*` or `*` applies to each other lane that has it. */
  lanes?: Record<string, Lane<A>>;
  /** The resources that each grant also charges, such as `tenant:{lane}` or `user:{lane}:{metadata.user=batch}`. */
  budgets?: readonly string[];
  /** Budgets that are charged, but reject nothing. Both lists together have at most 4 entries. */
  shadow_budgets?: readonly string[];
  /** The price of a million units, by dimension: `"2.50"`, or in millionths 2,500,000. */
  prices?: Record<string, Amount>;
  /** Days for which daily usage is kept: 0 to 400. Default: 35 with prices or budgets, and otherwise 0. */
  usage_days?: number;
  /** Lets regional resources use this global budget, each through a copy in its region. */
  regional_copies?: boolean;
}

/** The body of a put. Money may be currency, and `limits` may come from a plan or a template. */
export type Definition = Partial<Resource<Amount>>;

export interface Template extends Omit<Definition, "plan"> {
  /** A prefix and `*`, such as `user:*`. A template without it is a plan. */
  match?: string;
}

/** The effective definition of a resource or a template. Its money is in millionths. */
export interface DefinitionView extends Resource {
  name: string;
  version: number;
  prices?: Record<string, number>;
  /** The paths of the fields that it does not inherit, such as `limits.rpm.quota`. */
  own?: string[];
  /** The template above an override or a nested template. */
  follows?: string;
  /** Lets a put of this view tell whether it has been edited. */
  checksum?: string;
  /** True if `queue.max_wait_ms` is unset, so that it applies only to acquires without a timeout. */
  uncapped_waits?: boolean;
  warnings?: string[];
}

export interface TemplateView extends Omit<DefinitionView, "plan">, Pick<Template, "match"> {
  /** The number of instances that exist now, and of the resources that have it as their plan. */
  instances: number;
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

export interface Paused {
  /** Absent if the pause lasts until `resume`. */
  remaining_ms?: number;
  reason?: string;
  cause: Open<"manual" | "throttled">;
}

export interface ResourceView extends DefinitionView {
  /** The template of which this is an instance. */
  template?: string;
  paused?: Paused;
}

export interface Stats {
  queue_depth: number;
  queue_load: number;
  oldest_wait_ms: number | null;
  held: number;
  /** Present during the provider's outage: the time since its first 503 or 529. */
  outage_ms?: number;
  limits: Record<
    string,
    {
      quota: number;
      capacity: number;
      used: number;
      /** The units used in the last window. Unlike `used`, it includes what has drained from a bucket. */
      quota_used?: number;
      /** `quota_used` divided by the pace, or else by the quota. */
      quota_utilization?: number;
      /** The units that nodes have reserved for fast grants. `remaining` excludes them. */
      reserved?: number;
      remaining: number;
      utilization: number;
      /** True if the units are millionths of the currency. */
      counts_spend?: boolean;
      /** True for the quota of a preset without quotas, which stands for an unknown one. */
      open?: boolean;
      /** The units per window that an adaptive limit admits now. Present only while below the quota. */
      pace?: number;
      /** The reason for the pace. */
      pace_cause?: Open<"provider_limit" | "throttled" | "starting">;
      /** The last `limit` that a client observed. */
      provider_limit?: number;
      /** The units that an observed `remaining` has debited, and that `resume` would clear. */
      debited?: number;
      /** Present if `provider_limit` differs much from the quota. It has the command that corrects it. */
      warning?: string;
    }
  >;
  /** The number of blocks that nodes have reserved for fast grants. */
  blocks?: number;
  /** `fast_per_s` is the part of `granted_per_s` that was granted from blocks. */
  throughput: { granted_per_s: number; released_per_s: number; rejected_per_s: number; fast_per_s?: number };
  wait_ms: { p50: number; p90: number; p99: number } | null;
  /** The configured and the busiest lanes. `granted` and `granted_load` cover the last 10 s. */
  lanes?: Record<
    string,
    { weight: number; queue_depth: number; held: number; granted: number; granted_load: number }
  >;
  /** The usage of the ceilings and reserves of those lanes. */
  lane_limits?: Record<string, LaneLimits>;
  /** The number of late grants that wait to be charged again. */
  deferred?: number;
  /** The time until each calendar limit resets. */
  resets_in_ms?: Record<string, number>;
  paused?: Paused;
  [field: string]: unknown;
}

/** The usage of a lane's ceilings and reserves, by limit name. */
export type LaneLimits = Record<
  "max" | "reserve",
  Record<string, { quota: number; capacity: number; used: number; remaining: number }>
>;

export interface Usage extends Pick<Stats, "limits" | "resets_in_ms"> {
  /** Present if the request names a lane. */
  lane?: LaneLimits;
  /** True if the region cannot reach the global group, and has answered from its own copy of the budget. */
  stale?: boolean;
}

/** The fullest and the paused resources of a template: its instances and its overrides. */
export interface TemplateStats {
  scanned: number;
  /** The number of those that have used 80 % of a limit whose window is a day or longer. */
  nearly_exhausted: number;
  paused_count: number;
  /** The time since the scan. A node reuses a scan for ten seconds. */
  age_ms: number;
  /** The nearly exhausted ones, and then the others that have any usage, each by `utilization`. */
  fullest: InstanceStats[];
  paused: InstanceStats[];
}

/** An instance or an override of a template, and the usage of its fullest limit. */
export interface InstanceStats {
  name: string;
  /** True if the resource has its own definition. */
  override?: boolean;
  /** The name of the limit. */
  limit: string;
  used: number;
  capacity: number;
  remaining: number;
  /** `used` divided by `capacity`. */
  utilization: number;
  /** True if the quota is open and has no pace yet, so that the capacity is unknown. */
  open?: boolean;
  /** True if the units are millionths of the currency. */
  counts_spend?: boolean;
  /** The time until the limit resets, if it is a fixed window. */
  resets_in_ms?: number;
  paused?: Paused;
}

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

/** The leases of one resource and lane that ended on one UTC day. */
export interface DailyUsage {
  /** A monthly row has the first day of its month. */
  day: string;
  /** Such as `2026-12`. Only monthly rows have it. */
  month?: string;
  resource: string;
  /** The lane's name, as `namePart` returns it. */
  lane: string;
  leases: number;
  /** The leases whose usage is an estimate. Those without a report count with their load. */
  estimated: number;
  used: number;
  dimensions: Record<string, number>;
  /** Millionths of the currency. Absent without prices. */
  spend?: number;
  /** The part of `spend` that is estimated. Absent if that is unknown. */
  estimated_spend?: number;
  /** The billed units that were reported and not guessed, by dimension. `one` counts fees, and `load` a scalar load. */
  billed?: Record<string, number>;
  /** The dimensions that had no price of their own, so that their spend is estimated. */
  unpriced?: string[];
}

export interface LeaseView {
  id: string;
  resource: string;
  state: Open<"waiting" | "held">;
  fencing_token?: number;
  /** True if the lease was granted from a block. */
  fast?: boolean;
  charged?: Record<string, number>;
  /** The charges by budget and limit. */
  budgets?: Record<string, Record<string, number>>;
  /** The shadow budgets that would have rejected the acquire. */
  over_budget?: string[];
  /** Millionths of the currency. Absent without prices. */
  spend?: number;
  expires_in_ms?: number;
  waited_ms?: number;
  held_ms?: number;
  position?: number;
  /** The grant was delivered late, and waits to be charged against the rate limits again. */
  deferred?: boolean;
  /** In a list: the causes of the wait, named like `violated` of an error. */
  blocked_by?: string[];
  retry_after_ms?: number;
  load?: Load;
  priority?: number;
  /** Absent for the default lane. */
  lane?: string;
  /** The members of a pool in whose queues the request still waits. */
  any_of?: string[];
  metadata?: Record<string, string>;
}
