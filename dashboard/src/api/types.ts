// The response types that the dashboard reads. docs/openapi.json has all of it.

export type Load = number | Record<string, number>;

export type Algorithm = "sliding_window" | "token_bucket" | "fixed_window";
export type Period = "minute" | "hour" | "day" | "week" | "month";
export type Grants = "committed" | "fast";

export interface Limit {
  kind: "rate" | "concurrency";
  quota: number;
  window_ms?: number | null;
  algorithm?: Algorithm | null;
  period?: Period | null;
  time_zone?: string | null;
  burst?: number | null;
  cost?: string | null;
  overdraft?: boolean | null;
}

export interface Lane {
  weight: number;
  max?: Record<string, number>;
  reserve?: Record<string, number>;
  max_waiting?: number;
}

/** `granted` and `granted_load` are totals of the last 10 s. */
export interface LaneStats {
  weight: number;
  queue_depth: number;
  held: number;
  granted: number;
  granted_load: number;
}

export interface Pause {
  /** Absent for a pause without an end. */
  remaining_ms?: number;
  reason?: string;
  cause: string;
}

export interface Feedback {
  max_pause_ms?: number;
  headroom_percent?: number;
  adaptive?: boolean;
}

export interface Resource {
  name: string;
  placement: string;
  /** Absent means `committed`. */
  grants?: Grants;
  limits: Record<string, Limit>;
  queue: { max_waiting: number; max_wait_ms: number; claim_ms: number };
  lease: { default_ttl_ms: number; max_ttl_ms: number };
  feedback?: Feedback;
  version: number;
  effective_index: number;
  paused?: Pause | null;
  lanes?: Record<string, Lane>;
  /** Set for an instance of a template. */
  template?: string;
}

export interface Template extends Resource {
  /** A prefix followed by `*`. */
  match: string;
  instances: number;
}

export interface LimitStats {
  quota: number;
  used: number;
  /** The units in blocks for fast grants, which are neither used nor remaining. */
  reserved?: number;
  remaining: number;
  utilization: number;
  capacity?: number | undefined;
  /** The quota is only a ceiling that stands for "unknown". */
  open?: boolean;
  /** The units per window that are admitted now. Absent at the quota. */
  pace?: number;
  pace_cause?: string;
  provider_limit?: number;
  /** The units that reports of the provider's remaining quota have debited. */
  debited?: number;
  /** A likely mistake in the quota. The command that corrects it stands in backticks. */
  warning?: string;
}

export interface Head {
  id: string;
  load: Load;
  priority: number;
  waited_ms: number;
  violated: string[];
  needs: Record<string, number>;
  fits_in_ms: number | null;
  fits_at_release: boolean;
}

export interface ResourceStats {
  queue_depth: number;
  queue_load: number;
  oldest_wait_ms: number;
  held: number;
  limits: Record<string, LimitStats>;
  /** The number of blocks that nodes have reserved for fast grants. */
  blocks?: number;
  throughput?: { granted_per_s: number; fast_per_s?: number };
  head?: Head | null;
  paused?: Pause | null;
  /** Disconnected waiters, which `queue_depth` does not count. */
  skipped?: number;
  /** Totals of the last 10 s. */
  recent?: { timed_out: number; throttled: number; usage_warnings: number };
  /** The configured and the busiest lanes. Absent if only the default lane is in use. */
  lanes?: Record<string, LaneStats>;
  /** The time until the next reset of each calendar limit. */
  resets_in_ms?: Record<string, number>;
}

export interface Lease {
  id: string;
  resource: string;
  state: string;
  position?: number | null;
  load_ahead?: number | null;
  retry_after_ms?: number | null;
  fencing_token?: number | null;
  fast?: boolean;
  expires_in_ms?: number | null;
  waited_ms?: number | null;
  held_ms?: number | null;
  log_index?: number | null;
  load?: Load | null;
  priority?: number | null;
  metadata?: Record<string, string> | null;
  /** Absent for the default lane. */
  lane?: string;
  /** The resources of a pool in whose queues the lease waits. */
  any_of?: string[];
}

export interface Page<T> {
  items: T[];
  next_cursor: string | null;
  unreachable?: string[];
}

export type Column = (number | null)[];

export interface Series {
  group?: string;
  queue_depth: Column;
  held: Column;
  granted: Column;
  released: Column;
  rejected: Column;
  expired: Column;
  wait_p50_ms: Column;
  wait_p99_ms: Column;
  utilization?: Record<string, Column>;
  timed_out?: Column;
  throttled?: Column;
  load_reserved?: Column;
  load_used?: Column;
  paused?: Pause | null;
}

export interface StatsRange {
  step_ms: number;
  end_ms: number;
  since_ms: number;
  index: Record<string, number>;
  resources: Record<string, Series>;
  total: Series;
  heads?: Record<string, Head>;
}

export type EventKind =
  | "queued"
  | "granted"
  | "released"
  | "expired"
  | "lapsed"
  | "cancelled"
  | "timed_out"
  | "rejected"
  | "limit_changed"
  | "deleted"
  | "paused"
  | "resumed"
  | "throttled"
  | "usage_warning"
  | "paced"
  | "leader_changed";

export interface LogEvent {
  kind: EventKind;
  group: string;
  log_index: number;
  ordinal: number;
  at_ms: number;
  resource?: string;
  /** Without `resource`: the template that was changed or deleted. */
  template?: string;
  queue_depth?: number;
  held?: number;
  id?: string;
  load?: Load;
  priority?: number;
  lane?: string;
  any_of?: string[];
  fencing_token?: number;
  fast?: boolean;
  waited_ms?: number;
  reason?: string;
  used?: number;
  paused?: Pause;
  limit?: string;
  pace?: number;
  cause?: string;
  version?: number;
  leader?: number | null;
  term?: number;
}

export interface GroupView {
  role: string;
  leader?: number | null;
  term: number;
  voters: number[];
  learners: number[];
  last_log_index: number;
  applied_index: number;
  lag: number;
  feature_level: number;
  digest?: string;
  followers?: Record<string, { lag: number; matched_index?: number | null }>;
  leader_changes?: number;
  log_bytes?: number;
  checkpoint_bytes?: number;
}

export interface NodeView {
  id: number;
  region: string;
  http: string;
  peer: string;
}

export interface ClusterView {
  name: string;
  cluster_id?: string | null;
  node: number;
  regions: Record<string, { reachable: boolean; round_trip_ms?: number | null; nodes: NodeView[] }>;
  groups: Record<string, GroupView>;
}

export interface NodeReport {
  version: string;
  uptime_ms: number;
  ready: boolean;
  feature_level_max: number;
  disk: { free_bytes: number; reserve_bytes: number; room: string } | null;
  groups: Record<string, GroupView>;
}

export interface NodeItem {
  node: number;
  region: string;
  http: string;
  peer: string;
  reachable: boolean;
  error: string | null;
  report: NodeReport | null;
}

export interface Problem {
  status: number;
  code: string;
  title: string;
  detail: string;
}
