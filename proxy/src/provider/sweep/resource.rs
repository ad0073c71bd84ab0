//! Connects the proxy to the limiter's state machine without a server: builds the definition of an
//! `openai` preset as the proxy sees it, and converts the proxy's reports into commands.

use std::sync::Arc;

use ratequeue_api::lease;
use ratequeue_limiter::{Command, LeaseId, Load, ProviderQuota, Release, caps};
use serde_json::{from_value, json};

use super::harness::group::limit_name;
use crate::provider::feedback::Feedback;
use crate::provider::limits::Definition;

/// Builds a definition with these quotas of requests and tokens. Infinity means an open quota.
pub fn definition(quotas: [f64; 2]) -> Definition {
    let [rpm, tpm] = quotas.map(|quota| (quota as u64).min(caps::OPEN_QUOTA));
    let limit = |cost: &str, quota| {
        json!({"kind": "rate", "algorithm": "token_bucket", "window_ms": 60_000, "cost": cost,
               "quota": quota, "burst": quota, "true_up": "both", "overdraft": cost == "load"})
    };
    let limits = json!({"rpm": limit("one", rpm), "tpm": limit("load", tpm)});
    from_value(json!({"limits": limits, "feedback": {"adaptive": true}, "usage_days": 35})).unwrap()
}

/// Builds the release that reports the proxy's feedback to the limiter.
pub fn release(lease: LeaseId, feedback: &Feedback, definition: &Definition) -> Command {
    let report = feedback.report(&definition.limits);
    let mut release = Release::new(lease, report.used.map(to_core_load));
    release.counted = report.counted.map(to_core_load);
    release.feedback.outcome = report.outcome.map(Into::into);
    release.feedback.overloaded = report.overloaded;
    release.feedback.retry_after_ms = report.retry_after_ms;
    for (limit, observation) in feedback.observations(&definition.limits) {
        let quota = ProviderQuota { limit: observation.limit, reset_ms: observation.reset_ms };
        release.feedback.observed.insert(limit_name(limit), observation.remaining);
        release.feedback.quotas.insert(limit_name(limit), quota);
    }
    Command::Release(release)
}

/// Converts a load from the API's type to the limiter's.
pub fn to_core_load(load: lease::Load) -> Load {
    let lease::Load::Map(dimensions) = load else { panic!("a prompt has dimensions") };
    Load::Map(Arc::new(dimensions.iter().map(|(key, units)| (limit_name(key), *units)).collect()))
}
