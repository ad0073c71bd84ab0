//! A resource with the `openai` preset's limits per minute, in the limiter's state machine.

use std::sync::Arc;

use ratequeue_api::lease;
use ratequeue_limiter::{
    Acquire, Algorithm, Command, Condition, Cost, EventKind, FeedbackSpec, Kind, LEVEL_MAX,
    LeaseId, LeaseSpec, LimitDraft, LimitName, Load, LogTime, Metadata, Priority, ProviderQuota,
    PutResource, QueueSpec, Release, RequestId, ResourceName, ResourceSpec, State, TrueUp, WaitMs,
    caps,
};
use serde_json::{from_value, json};

use crate::provider::attempt::Feedback;
use crate::provider::limits::Definition;

pub struct Resource {
    pub state: State,
    pub definition: Definition,
    index: u64,
}

impl Resource {
    /// Takes the quotas of requests and tokens, or `None` for open ones.
    pub fn new(quotas: Option<[f64; 2]>) -> Self {
        let [rpm, tpm] = quotas.map_or([caps::OPEN_QUOTA; 2], |it| it.map(|quota| quota as u64));
        let limit = |cost: &str, quota| {
            json!({"kind": "rate", "algorithm": "token_bucket", "window_ms": 60_000, "cost": cost,
                   "quota": quota, "burst": quota, "true_up": "both", "overdraft": cost == "load"})
        };
        let limits = json!({"rpm": limit("one", rpm), "tpm": limit("load", tpm)});
        let definition =
            json!({"limits": limits, "feedback": {"adaptive": true}, "usage_days": 35});

        let draft = |cost: Cost, quota| LimitDraft {
            kind: Some(Kind::Rate),
            algorithm: Some(Algorithm::TokenBucket),
            quota: Some(quota),
            burst: Some(quota),
            window_ms: Some(60_000),
            true_up: Some(TrueUp::Both).filter(|_| cost == Cost::Load),
            overdraft: Some(cost == Cost::Load),
            cost: Some(cost),
            ..LimitDraft::default()
        };
        let limits = [(name("rpm"), draft(Cost::One, rpm)), (name("tpm"), draft(Cost::Load, tpm))];
        let queue = QueueSpec {
            max_wait_ms: caps::DURATION_MS_MAX,
            max_waiting: 100_000,
            ..<_>::default()
        };
        let feedback = FeedbackSpec { max_pause_ms: 60_000, headroom_percent: 5, adaptive: true };
        let spec = ResourceSpec::new(limits.into(), queue, LeaseSpec::default()).unwrap();
        let put = PutResource {
            request: RequestId::new("put").unwrap(),
            resource: ResourceName::new("api").unwrap(),
            spec: spec.with_feedback(feedback).unwrap(),
            condition: Condition::Any,
            pattern: None,
        };
        let state = State::at_level(LEVEL_MAX);
        let mut resource = Self { state, definition: from_value(definition).unwrap(), index: 0 };
        resource.apply(Command::PutResource(put), LogTime(0));
        resource
    }

    pub fn apply(&mut self, command: Command, now: LogTime) -> Vec<EventKind> {
        self.index += 1;
        let applied = self.state.apply(self.index, now, vec![command]);
        assert!(applied.outcomes[0].is_ok(), "{:?}", applied.outcomes);
        applied.events.into_iter().map(|event| event.kind).collect()
    }

    /// An acquire that waits as long as it takes.
    pub fn acquire(&self, load: lease::Load) -> Command {
        Command::Acquire(Acquire {
            request: RequestId::new(&format!("r{}", self.index)).unwrap(),
            resource: ResourceName::new("api").unwrap(),
            load: convert(load),
            priority: Priority::DEFAULT,
            wait_ms: WaitMs::new(caps::DURATION_MS_MAX).unwrap(),
            ttl_ms: None,
            metadata: Metadata::default(),
            lane: None,
            alternatives: Vec::new(),
        })
    }

    pub fn release(&self, lease: LeaseId, feedback: &Feedback) -> Command {
        let report = feedback.report(&self.definition.limits);
        let mut release = Release::new(lease, report.used.map(convert));
        release.counted = report.counted.map(convert);
        release.feedback.outcome = report.outcome.map(Into::into);
        release.feedback.retry_after_ms = report.retry_after_ms;
        for (limit, each) in feedback.observations(&self.definition.limits) {
            let quota = ProviderQuota { limit: each.limit, reset_ms: each.reset_ms };
            release.feedback.observed.insert(name(limit), each.remaining);
            release.feedback.quotas.insert(name(limit), quota);
        }
        Command::Release(release)
    }
}

fn name(text: &str) -> LimitName {
    LimitName::new(text).unwrap()
}

fn convert(load: lease::Load) -> Load {
    let lease::Load::Map(dimensions) = load else { panic!("a prompt has dimensions") };
    Load::Map(Arc::new(dimensions.iter().map(|(key, units)| (name(key), *units)).collect()))
}
