import { parseRemaining } from "./remaining.js";
import type { DailyUsage, LimitStatus } from "./types.js";

/** Details that come with an error. */
export interface ErrorDetails {
  code?: string | undefined;
  status?: number | undefined;
  requestId?: string | undefined;
  budget?: string | undefined;
  field?: string | undefined;
  limit?: string | undefined;
  cost?: number | undefined;
  capacity?: number | undefined;
  placements?: Readonly<Record<string, string>> | undefined;
  affected?: string | undefined;
  retryAfterMs?: number | undefined;
  violated?: readonly string[] | undefined;
  state?: string | undefined;
  leaseId?: string | undefined;
  noEffect?: boolean | undefined;
  /** The unparsed `RateLimit` header. */
  rateLimit?: string | undefined;
  /** The remaining quota, in place of that header. */
  limits?: Readonly<Record<string, LimitStatus>> | undefined;
}

/** Base class of all errors of this package. Each `name` is a literal, because minifiers rename classes. */
export class RateQueueError extends Error {
  override name = "RateQueueError";
  /** The server's error code, such as `limit-exceeded`, if a server sent one. */
  readonly code: string | undefined;
  /** The HTTP status of the server's response. */
  readonly status: number | undefined;
  /** The idempotency key of the request. */
  readonly requestId: string | undefined;
  /** The budget that failed an acquire. If it is set, the error describes that budget and not the resource. */
  readonly budget: string | undefined;
  /** The field of the request that the server rejected, such as `load` or a path in a definition. */
  readonly field: string | undefined;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message);
    this.code = details.code;
    this.status = details.status;
    this.requestId = details.requestId;
    this.budget = details.budget;
    this.field = details.field;
  }
}

/** Base class of the errors that mean "not now": the same acquire may succeed later. */
export class Blocked extends RateQueueError {
  override name = "Blocked";
  /** Estimated time until a retry can succeed. */
  readonly retryAfterMs: number | undefined;
  /**
   * The exhausted limits (`lane:NAME` for a lane's ceiling), `pause:CAUSE`, `queue` for other waiters, or
   * `earmark:NAME` if running requests may still use the rest of a budget.
   */
  readonly violated: readonly string[];
  /** The remaining quota, as in `Lease.limits`. For a pool, it has only budgets. */
  declare readonly limits: Readonly<Record<string, LimitStatus>>;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message, details);
    this.retryAfterMs = details.retryAfterMs;
    this.violated = details.violated ?? [];
    // A private field would make the types of the ESM and CommonJS builds incompatible.
    Object.defineProperty(this, "limits", { get: () => details.limits ?? parseRemaining(details.rateLimit) });
  }
}

/** An acquire met an exhausted limit or a pause, and does not wait: `timeoutMs: 0`, a `budget` or `queue.fail_fast`. */
export class Rejected extends Blocked {
  override name = "Rejected";
}

/** The wait ended before the lease was granted. The queue position is gone. */
export class WaitTimeout extends Blocked {
  override name = "WaitTimeout";
}

/** The queue is full, or the maximum number of lanes or instances is reached. */
export class QueueFull extends Blocked {
  override name = "QueueFull";
}

/** The load exceeds what a limit can ever admit. Waiting does not help. */
export class LoadTooLarge extends RateQueueError {
  override name = "LoadTooLarge";
  /** The name of that limit. */
  readonly limit: string | undefined;
  /** The cost of the load under that limit. */
  readonly cost: number | undefined;
  /** The largest cost that the limit can grant. */
  readonly capacity: number | undefined;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message, details);
    this.limit = details.limit;
    this.cost = details.cost;
    this.capacity = details.capacity;
  }
}

/** The lease is no longer valid, and the server may have granted its capacity to another client. */
export class LeaseLost extends RateQueueError {
  override name = "LeaseLost";
  /** The final state, if known: `released`, `expired`, `cancelled`, `lapsed` and others. */
  readonly state: string | undefined;
  /** The id of the lease, if an acquire failed because its lease has expired. */
  readonly leaseId: string | undefined;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message, details);
    this.state = details.state;
    this.leaseId = details.leaseId;
  }
}

/** No node completed the request in time. */
export class Unavailable extends RateQueueError {
  override name = "Unavailable";
  /**
   * True if the request certainly had no effect. Otherwise a lease may exist that the client
   * releases in the background, or that expires.
   */
  readonly noEffect: boolean;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message, details);
    this.noEffect = details.noEffect ?? false;
  }
}

/** A usage report may lack usage, so it is unfit for an invoice. The option `allowPartial` accepts it. */
export class IncompleteReport extends Unavailable {
  override name = "IncompleteReport";
  /** A description of each gap, such as expired rows or an unreachable region. */
  readonly gaps: readonly string[];
  /** The placements that did not respond. If it is empty, a retry finds the same gaps. */
  readonly unreachable: readonly string[];
  /** The rows that the server returned. */
  readonly rows: readonly DailyUsage[];

  constructor(
    message: string,
    report: Partial<Pick<IncompleteReport, "gaps" | "unreachable" | "rows">> = {},
  ) {
    super(message, { noEffect: true });
    this.gaps = report.gaps ?? [];
    this.unreachable = report.unreachable ?? [];
    this.rows = report.rows ?? [];
  }
}

/** The API key is missing, invalid, or lacks the scope. */
export class AuthError extends RateQueueError {
  override name = "AuthError";
}

/** The resource or template does not exist. */
export class NotFound extends RateQueueError {
  override name = "NotFound";
}

/**
 * The request conflicts with a version, a placement, a template or an earlier use of its idempotency key.
 * With the code `usage-would-be-lost`, the change needs `discardUsage`.
 */
export class Conflict extends RateQueueError {
  override name = "Conflict";
  /** The first resource or template that the change would make invalid, or whose usage it would discard. */
  readonly affected: string | undefined;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message, details);
    this.affected = details.affected;
  }
}

/** An argument or a setting is invalid. */
export class ConfigurationError extends RateQueueError {
  override name = "ConfigurationError";
  /** With the code `placement-mismatch`: the placement of each existing member of the pool. */
  readonly placements: Readonly<Record<string, string>> | undefined;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message, details);
    this.placements = details.placements;
  }
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
