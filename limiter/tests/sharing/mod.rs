//! Tests of lanes, templates, regional copies of budgets, and usage history. They are written in
//! Rust because they need too many leases or Raft groups for a golden script.
//!
//! This file has the helpers that they share. Some submodules add their own methods to `Group`.

mod capacity;
mod copies;
mod daily;
mod deletion;
mod followers;
mod isolation;
mod lanes;
mod many_lanes;
mod months;
mod removals;
mod templates;

use ratequeue_limiter::{
    Acquire, Algorithm, Applied, CalendarPeriod, Command, Cost, Kind, LEVEL_MAX, LaneKey, LaneName,
    LaneSpec, LeaseSpec, LimitDraft, LimitName, Load, LogTime, NamePattern, Outcome, PutResource,
    QueueSpec, RequestId, ResourceName, ResourceSpec, State, WaitMs, caps,
};

/// The state machine of one Raft group, without Raft. The test sets the time and applies entries.
struct Group {
    state: State,
    /// The index of the last applied log entry.
    index: u64,
    now: LogTime,
    /// The number of request ids generated so far.
    requests: u64,
}

impl Group {
    fn new() -> Self {
        Self::empty_at(LEVEL_MAX)
    }

    fn empty_at(level: u32) -> Self {
        Self { state: State::at_level(level), index: 0, now: LogTime(0), requests: 0 }
    }

    /// A group at the highest feature level, with one resource named `api`.
    fn with_resource(spec: &ResourceSpec) -> Self {
        Self::at_level(LEVEL_MAX, spec)
    }

    /// A group at the feature level `level`, with one resource named `api`.
    fn at_level(level: u32, spec: &ResourceSpec) -> Self {
        let mut group = Self::empty_at(level);
        let put = group.put("api", spec);
        group.apply_one(put).unwrap();
        group
    }

    /// Applies the commands as one log entry, at the time `self.now`.
    fn apply(&mut self, commands: Vec<Command>) -> Applied {
        self.index += 1;
        self.state.apply(self.index, self.now, commands)
    }

    /// Applies one command as its own log entry, and returns its outcome.
    fn apply_one(&mut self, command: Command) -> Outcome {
        self.apply(vec![command]).outcomes.remove(0)
    }

    fn next_request_id(&mut self) -> RequestId {
        self.requests += 1;
        RequestId::new(&format!("r{}", self.requests)).unwrap()
    }

    /// Builds a put of a resource, or of a template if `name` ends in `*`.
    fn put(&mut self, name: &str, spec: &ResourceSpec) -> Command {
        let prefix = name.strip_suffix('*');
        Command::PutResource(PutResource {
            pattern: prefix.map(|_| NamePattern::new(name).unwrap()),
            ..PutResource::new(
                self.next_request_id(),
                prefix.map_or_else(|| resource(name), |prefix| resource(prefix).of_template()),
                spec.clone(),
            )
        })
    }

    /// Builds an acquire that does not wait.
    fn acquire(&mut self, name: &str, load: u64) -> Acquire {
        Acquire { load: Load::Scalar(load), ..Acquire::new(self.next_request_id(), resource(name)) }
    }

    /// Builds an acquire that waits for up to a minute in a lane of `api`.
    fn waiting_acquire(&mut self, lane: &str, load: u64) -> Acquire {
        let (lane, wait_ms) = (LaneName::new(lane).ok(), WaitMs::new(60_000).unwrap());
        Acquire { lane, wait_ms, ..self.acquire("api", load) }
    }
}

fn resource(name: &str) -> ResourceName {
    ResourceName::new(name).unwrap()
}

/// The name of the limit that [`spec`] creates.
fn units() -> LimitName {
    LimitName::new("units").unwrap()
}

/// A concurrency limit.
fn slots(quota: u64, cost: Cost) -> LimitDraft {
    let (kind, quota, cost) = (Some(Kind::Concurrency), Some(quota), Some(cost));
    LimitDraft { kind, quota, cost, ..LimitDraft::default() }
}

/// A rate limit. A fixed window ignores `window_ms`, and has a period of one minute.
fn rate(algorithm: Algorithm, quota: u64, window_ms: u64) -> LimitDraft {
    let is_fixed = algorithm == Algorithm::FixedWindow;
    LimitDraft {
        kind: Some(Kind::Rate),
        algorithm: Some(algorithm),
        quota: Some(quota),
        window_ms: (!is_fixed).then_some(window_ms),
        period: is_fixed.then_some(CalendarPeriod::Minute),
        ..LimitDraft::default()
    }
}

/// A resource with one limit, named `units`, and the maximum queue length.
fn spec(limit: LimitDraft, lanes: &[(&str, LaneSpec)]) -> ResourceSpec {
    let queue = QueueSpec { max_waiting: caps::MAX_WAITING_MAX, ..QueueSpec::default() };
    let lanes = lanes.iter().map(|(key, lane)| (LaneKey::new(key).unwrap(), lane.clone()));
    let spec = ResourceSpec::new([(units(), limit)].into(), queue, LeaseSpec::default());
    spec.unwrap().with_lanes(lanes.collect()).unwrap()
}
