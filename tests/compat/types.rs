//! Every public struct and enum of `ratequeue-api` as of commit 082aae7, written out in full. This
//! file stops compiling when a field or a variant is added, removed or retyped, just as a user's
//! struct literal or `match` would.

use std::collections::BTreeMap;

use ratequeue_api::Secret;
use ratequeue_api::batch::{AcquireItem, Batch, Outcome, ReleaseItem};
use ratequeue_api::client::{ClientError, EventMessage, EventsRequest};
use ratequeue_api::cluster::{
    AdoptAnswer, AdoptRequest, ChangeAnswer, ChangeKind, ChangeRequest, ChangeView, ClusterView,
    DiskView, FilesView, FollowerView, FormAnswer, Founding, GroupReport, GroupView, NodeReport,
    NodeStanding, NodeView, NodesView, Port, RegionView, Restored, Role, RoomView,
    TransferLeaderAnswer, TransferLeaderRequest, UnreachedNode,
};
use ratequeue_api::error::{ErrorCode, Problem};
use ratequeue_api::event::{Event, EventKind, EventsGap, EventsLagged, EventsReady};
use ratequeue_api::key::{
    CreateKeyRequest, KeyAction, KeyScope, KeyView, NewKey, RotateKeyRequest,
};
use ratequeue_api::lease::{
    AcquireRequest, ExtendRequest, Lease, LeaseState, Load, ReleaseRequest, Released,
};
use ratequeue_api::resource::{
    Algorithm, Kind, LeaseTimes, LeaseTimesPatch, Limit, LimitPatch, List, Queue, QueuePatch,
    Resource, ResourcePatch, ResourceView, TrueUp,
};
use ratequeue_api::series::{ResourceSeries, StatsSeries};
use ratequeue_api::watch::{LimitStats, Percentiles, QueueHead, ResourceStats, Throughput};

/// Destructures each struct without `..`, and checks the type of each field.
macro_rules! structs {
    ($($name:ident $(<$item:ty>)? { $($field:ident: $type:ty),* })*) => {$(
        const _: fn($name $(<$item>)?) = |$name { $($field),* }| {
            $(let _: $type = $field;)*
        };
    )*};
}

/// Matches each enum without a wildcard arm.
macro_rules! enums {
    ($($name:ident $(<$generic:ty>)? { $($variant:ident $(($($item:tt),*))? $({ $($field:ident: _),* })?),* })*) => {$(
        const _: fn($name $(<$generic>)?) = |value| match value {
            $($name::$variant $(($($item),*))? $({ $($field: _),* })? => {})*
        };
    )*};
}

structs! {
    Batch<Lease> { items: Vec<Lease> }
    AcquireItem { resource: String, key: Option<String>, load: Load, wait_ms: u64, priority: u64,
        ttl_ms: Option<u64>, metadata: BTreeMap<String, String> }
    ReleaseItem { id: String, used: Option<Load> }
    ClusterView { name: String, cluster_id: Option<String>, node: u64, regions: BTreeMap<String,
        RegionView>, groups: BTreeMap<String, GroupView>, changes: Vec<ChangeView>, founding:
        Option<Founding>, requires_keys: bool, round_trip_ms: u64, insecure: Vec<Port> }
    ChangeView { kind: ChangeKind, node: u64, replaces: Option<u64>, progress: Option<String> }
    RegionView { reachable: bool, round_trip_ms: Option<u64>, nodes: Vec<NodeView> }
    NodeView { id: u64, region: String, http: String, peer: String }
    GroupView { role: Role, leader: Option<u64>, term: u64, voters: Vec<u64>, settled: bool,
        learners: Vec<u64>, last_log_index: u64, applied_index: u64, lag: u64, feature_level: u32,
        digest: String, followers: BTreeMap<u64, FollowerView> }
    FollowerView { matched_index: Option<u64>, lag: u64 }
    AdoptRequest { name: String, cluster_id: String, node: u64, region: String, founding:
        Option<Founding>, reach: Vec<NodeView> }
    Founding { nodes: Vec<NodeView>, voters_per_region: Option<u32>, round_trip_ms: u64, restored:
        Option<Restored> }
    Restored { checksum: String, first_number: u64 }
    FormAnswer { formed: bool, waits_for: Option<String> }
    AdoptAnswer { cluster_id: String, unreached: Vec<UnreachedNode> }
    UnreachedNode { id: u64, peer: String, reason: String }
    ChangeAnswer { done: bool, progress: String }
    TransferLeaderRequest { group: String, to: Option<u64> }
    TransferLeaderAnswer { group: String, leader: u64 }
    NodesView { items: Vec<NodeStanding> }
    NodeStanding { node: u64, region: String, http: String, peer: String, reachable: bool, error:
        Option<String>, report: Option<NodeReport> }
    NodeReport { version: String, uptime_ms: u64, ready: bool, feature_level_max: u32, disk:
        Option<DiskView>, groups: BTreeMap<String, GroupReport>, now_ms: Option<u64>,
        certificate_ends_ms: Option<u64>, files: Option<FilesView> }
    FilesView { open: u64, max: u64 }
    DiskView { free_bytes: u64, reserve_bytes: u64, room: RoomView }
    GroupReport { view: GroupView, leader_changes: u64, log_bytes: u64, checkpoint_bytes: u64,
        fsync_us: Option<u64> }
    Problem { kind: String, title: String, status: u16, code: ErrorCode, detail: String, resource:
        Option<String>, request_id: Option<String>, violated: Option<Vec<String>>, retry_after_ms:
        Option<u64>, state: Option<LeaseState> }
    Event { kind: EventKind, group: String, log_index: u64, ordinal: u32, at_ms: u64, resource:
        Option<String>, id: Option<String>, load: Option<u64>, priority: Option<u8>, fencing_token:
        Option<u64>, waited_ms: Option<u64>, reason: Option<ErrorCode>, version: Option<u64>,
        leader: Option<u64>, term: Option<u64>, queue_depth: Option<u64>, held: Option<u64> }
    EventsReady { at: BTreeMap<String, u64> }
    EventsGap { group: String, first_index: u64 }
    EventsLagged { group: String }
    KeyScope { action: KeyAction, resources: Vec<String> }
    CreateKeyRequest { name: String, scopes: Vec<KeyScope>, expires_in_ms: Option<u64>,
        requests_per_s: Option<u64> }
    RotateKeyRequest { overlap_ms: u64 }
    KeyView { id: String, name: String, scopes: Vec<KeyScope>, requests_per_s: Option<u64>,
        created_at_ms: u64, expires_at_ms: Option<u64>, previous_until_ms: Option<u64> }
    NewKey { key: Secret, view: KeyView }
    AcquireRequest { load: Load, wait_ms: u64, hold_ms: u64, priority: u64, ttl_ms: Option<u64>,
        metadata: BTreeMap<String, String> }
    ReleaseRequest { used: Option<Load> }
    ExtendRequest { ttl_ms: Option<u64> }
    Lease { id: String, resource: String, state: LeaseState, fencing_token: Option<u64>, charged:
        Option<BTreeMap<String, u64>>, expires_in_ms: Option<u64>, waited_ms: Option<u64>, held_ms:
        Option<u64>, log_index: Option<u64>, position: Option<u64>, load_ahead: Option<u64>,
        retry_after_ms: Option<u64>, ended_index: Option<u64>, load: Option<Load>, priority:
        Option<u64>, metadata: Option<BTreeMap<String, String>> }
    Released { id: String, state: LeaseState, refunded: BTreeMap<String, u64>, debited:
        BTreeMap<String, u64> }
    Resource { placement: Option<String>, limits: BTreeMap<String, Limit>, queue: Queue, lease:
        LeaseTimes }
    Limit { kind: Kind, algorithm: Option<Algorithm>, quota: u64, window_ms: Option<u64>, burst:
        Option<u64>, cost: Option<String>, true_up: Option<TrueUp> }
    Queue { max_waiting: u64, max_wait_ms: u64, claim_ms: u64 }
    LeaseTimes { default_ttl_ms: u64, max_ttl_ms: u64 }
    ResourceView { name: String, placement: String, limits: BTreeMap<String, Limit>, queue: Queue,
        lease: LeaseTimes, version: u64, effective_index: u64 }
    ResourcePatch { placement: Option<String>, limits: BTreeMap<String, Option<LimitPatch>>, queue:
        Option<Option<QueuePatch>>, lease: Option<Option<LeaseTimesPatch>> }
    LimitPatch { kind: Option<Option<Kind>>, algorithm: Option<Option<Algorithm>>, quota:
        Option<Option<u64>>, window_ms: Option<Option<u64>>, burst: Option<Option<u64>>, cost:
        Option<Option<String>>, true_up: Option<Option<TrueUp>> }
    QueuePatch { max_waiting: Option<Option<u64>>, max_wait_ms: Option<Option<u64>>, claim_ms:
        Option<Option<u64>> }
    LeaseTimesPatch { default_ttl_ms: Option<Option<u64>>, max_ttl_ms: Option<Option<u64>> }
    List<Lease> { items: Vec<Lease>, next_cursor: Option<String>, unreachable: Vec<String> }
    StatsSeries { step_ms: u64, end_ms: u64, since_ms: u64, index: BTreeMap<String, u64>, resources:
        BTreeMap<String, ResourceSeries>, total: ResourceSeries, heads: BTreeMap<String, QueueHead>
        }
    ResourceSeries { group: Option<String>, queue_depth: Vec<Option<u32>>, held: Vec<Option<u32>>,
        granted: Vec<Option<u32>>, released: Vec<Option<u32>>, rejected: Vec<Option<u32>>, expired:
        Vec<Option<u32>>, wait_p50_ms: Vec<Option<u32>>, wait_p99_ms: Vec<Option<u32>>, utilization:
        BTreeMap<String, Vec<Option<f64>>> }
    ResourceStats { queue_depth: u64, queue_load: u64, oldest_wait_ms: u64, held: u64, limits:
        BTreeMap<String, LimitStats>, head: Option<QueueHead>, throughput: Throughput, wait_ms:
        Option<Percentiles> }
    LimitStats { quota: u64, capacity: u64, used: u64, remaining: u64, utilization: f64 }
    QueueHead { id: String, load: Load, priority: u8, waited_ms: u64, violated: Vec<String>, needs:
        BTreeMap<String, u64>, fits_in_ms: Option<u64>, fits_at_release: bool }
    Throughput { granted_per_s: f64, released_per_s: f64, rejected_per_s: f64 }
    Percentiles { p50: u64, p90: u64, p99: u64 }
    EventsRequest { resources: Vec<String>, kinds: Vec<EventKind>, region: Option<String> }
}

enums! {
    Outcome<Lease> { Failed(_), Done { status: _, answer: _ } }
    Port { Http, Peer }
    ChangeKind { Found, Add, Replace, Remove }
    Role { Leader, Follower, Candidate, Learner, Stopped }
    ChangeRequest { Add { node: _ }, Replace { node: _, with: _ }, Remove { node: _, shrink: _ },
        Move { node: _ }, Rebalance {  } }
    RoomView { Gone, Scarce, Low, Enough }
    KeyAction { Acquire, Read, Resources, Cluster }
    Load { One(_), Map(_) }
    LeaseState { Waiting, Held, Released, Expired, Cancelled, TimedOut, Rejected, Lapsed }
    Kind { Rate, Concurrency }
    Algorithm { SlidingWindow, TokenBucket }
    TrueUp { Both, DebitOnly, None }
    ClientError { Problem(_), Unavailable(_), Foreign(_, _), WaitOver(_), Configuration(_) }
    EventMessage { Ready(_), Event(_), Gap(_), Lagged(_) }
    ErrorCode { BadRequest, Unauthenticated, Forbidden, ResourceNotFound, LeaseNotFound, NotFound,
        MethodNotAllowed, PlacementConflict, LeaseNotHeld, LeaseExpired, LeaseEnded,
        ResourceDeleted, VersionConflict, BodyTooLarge, UnsupportedMediaType, HeadTooLarge,
        LoadExceedsCapacity, IdempotencyConflict, InvalidResource, LimitExceeded, QueueFull,
        WaitTimeout, TooManyRequests, NoQuorum, UnknownOutcome, ShuttingDown, FeatureNotEnabled,
        StorageFull, Unknown }
    EventKind { Queued, Granted, Released, Expired, Lapsed, Cancelled, TimedOut, Rejected,
        LimitChanged, Deleted, LeaderChanged }
}
