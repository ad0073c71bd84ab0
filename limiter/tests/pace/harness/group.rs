//! A state machine with one resource, and a resource definition like those of the presets.

use ratequeue_limiter::{
    Acquire, Algorithm, Applied, Command, Cost, FeedbackSpec, Kind, LEVEL_EDITS, LEVEL_MAX,
    LaneName, LeaseSpec, LimitDraft, LimitName, Load, LogTime, Priority, PutResource, QueueSpec,
    RequestId, ResourceName, ResourceSpec, State, WaitMs, caps,
};

use super::seeds::env_number;

/// The names of the two limits: requests per minute and tokens per minute.
pub const LIMITS: [&str; 2] = ["rpm", "tpm"];

/// A state machine and its clock, standing in for a Raft group.
pub struct Group {
    pub state: State,
    pub now: LogTime,
    /// False if the clients have a timeout.
    pub tries_in_outage: bool,
    /// The index of the last log entry.
    index: u64,
}

impl Group {
    /// Creates a state at a feature level, with one resource of this definition.
    pub fn with(spec: &ResourceSpec, level: u32) -> Self {
        let mut group = Self {
            state: State::at_level(level),
            now: LogTime(0),
            tries_in_outage: true,
            index: 0,
        };
        let put = PutResource::new(group.request_id(), resource(), spec.clone());
        group.apply(Command::PutResource(put)).outcomes.remove(0).unwrap();
        group
    }

    /// Applies a command. Like a node, it drops the fields that the feature level lacks.
    pub fn apply(&mut self, mut command: Command) -> Applied {
        let has_outages = self.state.feature_level() >= LEVEL_EDITS;
        if let Command::Acquire(acquire) = &mut command {
            acquire.try_in_outage &= has_outages;
        } else if let Command::Release(release) = &mut command {
            release.feedback.overloaded &= has_outages;
        }
        self.index += 1;
        self.state.apply(self.index, self.now, vec![command])
    }

    pub fn seconds(&self) -> f64 {
        self.now.0 as f64 / 1e6
    }

    /// Asserts the invariants of the state.
    pub fn check(&self) {
        self.state.check().unwrap();
    }

    /// A request id that is unique to the next log entry.
    fn request_id(&self) -> RequestId {
        RequestId::new(&format!("r{}", self.index)).unwrap()
    }

    /// Builds an acquire with the maximum wait. An empty `lane` selects the default lane.
    pub fn waiting_acquire(&self, lane: &str, priority: Priority, load: Load) -> Command {
        Command::Acquire(Acquire {
            load,
            priority,
            wait_ms: WaitMs::new(caps::DURATION_MS_MAX).unwrap(),
            lane: LaneName::new(lane).ok(),
            try_in_outage: self.tries_in_outage,
            ..Acquire::new(self.request_id(), resource())
        })
    }
}

/// The feature level under test.
pub fn level() -> u32 {
    env_number("RATEQUEUE_PACE_LEVEL").unwrap_or(LEVEL_MAX)
}

pub fn resource() -> ResourceName {
    ResourceName::new("api").unwrap()
}

pub fn limit_name(limit: &str) -> LimitName {
    LimitName::new(limit).unwrap()
}

/// A preset with these quotas of requests and tokens per minute. Infinity means an open quota.
pub fn preset(quotas: [f64; 2]) -> ResourceSpec {
    let limits =
        LIMITS.iter().zip([Cost::One, Cost::Load]).zip(quotas).map(|((limit, cost), quota)| {
            let quota = Some((quota as u64).min(caps::OPEN_QUOTA));
            let draft = LimitDraft {
                kind: Some(Kind::Rate),
                algorithm: Some(Algorithm::TokenBucket),
                quota,
                window_ms: Some(60_000),
                burst: quota,
                overdraft: Some(cost == Cost::Load),
                cost: Some(cost),
                ..LimitDraft::default()
            };
            (limit_name(limit), draft)
        });
    let queue = QueueSpec {
        max_wait_ms: caps::DURATION_MS_MAX,
        max_waiting: 100_000,
        ..QueueSpec::default()
    };
    let feedback = FeedbackSpec { headroom_percent: 5, adaptive: true, ..FeedbackSpec::default() };
    let spec = ResourceSpec::new(limits.collect(), queue, LeaseSpec::default());
    spec.unwrap().with_feedback(feedback).unwrap()
}
