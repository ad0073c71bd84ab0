// The dashboard's names for the response types. `npm run types` generates schema.d.ts from
// docs/openapi.json.

import type { components } from "./schema";

type Schemas = components["schemas"];

/** `T` with some fields retyped, where the schema is wider than the server's responses. */
type With<T, Fields> = Omit<T, keyof Fields> & Fields;

export type Load = Schemas["Load"];
export type Algorithm = Schemas["Algorithm"];
export type Period = Schemas["Period"];
export type Grants = Schemas["Grants"];
export type Limit = Schemas["Limit"];
export type Lane = With<Schemas["Lane"], { weight: number; max_waiting?: number }>;
export type LaneStats = Schemas["LaneStats"];
export type LaneLimits = Schemas["LaneLimits"];
export type Pause = Schemas["Pause"];
export type Feedback = Partial<Schemas["FeedbackSettings"]>;
type Queue = Schemas["Queue"] & Required<Omit<Schemas["Queue"], "fail_fast">>;
export type Resource = With<
  Schemas["ResourceView"],
  { queue: Queue; feedback?: Feedback; lanes?: Record<string, Lane>; template?: string }
>;
/** A template without `match` is a plan, which applies only to the resources that name it. */
export type Template = Resource & Pick<Schemas["TemplateView"], "match" | "instances">;
export type PrefixTemplate = Template & { match: string };
export type TemplateStats = Schemas["TemplateStats"];
export type InstanceStats = Schemas["InstanceStats"];
export type LimitStats = With<
  Schemas["LimitStats"],
  { capacity: number; quota_used: number; quota_utilization: number; pace_cause?: string }
>;
export type Head = Schemas["QueueHead"];
export type ResourceStats = With<Schemas["ResourceStats"], { limits: Record<string, LimitStats> }>;
export type Lease = Schemas["Lease"];
export type DailyUsage = Schemas["DailyUsage"];
export type KeyView = Schemas["KeyView"];
export type KeyAction = Schemas["KeyAction"];
export type Series = Schemas["ResourceSeries"];
export type Column = Series["held"];
export type StatsRange = Schemas["StatsSeries"];
export type Overview = Schemas["Overview"];
export type OverviewRow = Schemas["OverviewRow"];
export type Figures = Schemas["OverviewFigures"];
export type PlacementTotals = Schemas["PlacementTotals"];
export type EventKind = Schemas["EventKind"];
export type LogEvent = With<Schemas["Event"], { resource?: string; cause?: string }>;
/** A group in the cluster view, or with more fields in the report of a node. */
export type GroupView = Schemas["GroupView"] & Partial<Schemas["GroupReport"]>;
export type NodeView = Schemas["NodeView"];
export type NodeHealth = Schemas["NodeHealth"];
export type HealthView = Schemas["HealthView"];
export type Notice = Schemas["Notice"];
export type LinkView = Schemas["LinkView"];
export type Report = Schemas["ReportView"];
export type ClusterView = With<Schemas["ClusterView"], { groups: Record<string, GroupView> }>;
export type NodeReport = With<Schemas["NodeReport"], { groups: Record<string, GroupView> }>;
export type NodeItem = With<Schemas["NodeStanding"], { report?: NodeReport | null }>;
export type Problem = Pick<Schemas["Problem"], "status" | "title" | "detail"> & { code: string };

export interface Page<T> {
  items: T[];
  next_cursor: string | null;
  unreachable?: string[];
}
