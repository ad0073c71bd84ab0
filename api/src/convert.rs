//! Conversions between wire types and the limiter's types that cannot fail.
//!
//! They belong in this crate because only here is a `#[non_exhaustive]` type exhaustive: a new
//! variant or field does not compile until it is converted.

use ratequeue_limiter as limiter;

use crate::config::{Algorithm, Grants, Period};
use crate::feedback::RequestOutcome;
use crate::resource::{Kind, TrueUp};
use crate::view::{FeedbackSettings, LimitView};

impl From<Kind> for limiter::Kind {
    fn from(wire: Kind) -> Self {
        match wire {
            Kind::Rate => Self::Rate,
            Kind::Concurrency => Self::Concurrency,
        }
    }
}

impl From<Algorithm> for limiter::Algorithm {
    fn from(wire: Algorithm) -> Self {
        match wire {
            Algorithm::SlidingWindow => Self::SlidingWindow,
            Algorithm::TokenBucket => Self::TokenBucket,
            Algorithm::FixedWindow => Self::FixedWindow,
        }
    }
}

impl From<Period> for limiter::CalendarPeriod {
    fn from(wire: Period) -> Self {
        match wire {
            Period::Minute => Self::Minute,
            Period::Hour => Self::Hour,
            Period::Day => Self::Day,
            Period::Week => Self::Week,
            Period::Month => Self::Month,
        }
    }
}

impl From<TrueUp> for limiter::TrueUp {
    fn from(wire: TrueUp) -> Self {
        match wire {
            TrueUp::Both => Self::Both,
            TrueUp::DebitOnly => Self::DebitOnly,
            TrueUp::None => Self::None,
        }
    }
}

impl From<Grants> for limiter::Grants {
    fn from(wire: Grants) -> Self {
        match wire {
            Grants::Committed => Self::Committed,
            Grants::Fast => Self::Fast,
        }
    }
}

impl From<RequestOutcome> for limiter::WorkOutcome {
    fn from(wire: RequestOutcome) -> Self {
        match wire {
            RequestOutcome::Ok => Self::Ok,
            RequestOutcome::Failed => Self::Failed,
            RequestOutcome::Throttled => Self::Throttled,
        }
    }
}

impl From<&limiter::LimitSpec> for LimitView {
    fn from(spec: &limiter::LimitSpec) -> Self {
        let limiter::LimitDraft {
            kind: _,
            algorithm,
            quota: _,
            window_ms,
            burst,
            cost: _,
            true_up,
            overdraft,
            period,
            time_zone,
        } = spec.into();
        let algorithm = algorithm.map(|algorithm| match algorithm {
            limiter::Algorithm::SlidingWindow => "sliding_window",
            limiter::Algorithm::TokenBucket => "token_bucket",
            limiter::Algorithm::FixedWindow => "fixed_window",
        });
        let true_up = true_up.map(|true_up| match true_up {
            limiter::TrueUp::Both => "both",
            limiter::TrueUp::DebitOnly => "debit_only",
            limiter::TrueUp::None => "none",
        });

        let cost = match &spec.cost {
            limiter::Cost::One => "one",
            limiter::Cost::Load => "load",
            limiter::Cost::Dimension(name) => name.as_str(),
        };
        Self {
            kind: if spec.rule.is_rate() { "rate" } else { "concurrency" }.to_owned(),
            algorithm: algorithm.map(str::to_owned),
            quota: spec.rule.quota(),
            window_ms,
            burst,
            cost: Some(cost.to_owned()),
            true_up: true_up.map(str::to_owned),
            overdraft: overdraft.unwrap_or_default(),
            period: period.map(|period| period.as_str().to_owned()),
            time_zone: time_zone.map(|zone| zone.to_string()),
        }
    }
}

impl From<&limiter::FeedbackSpec> for FeedbackSettings {
    fn from(spec: &limiter::FeedbackSpec) -> Self {
        let limiter::FeedbackSpec { max_pause_ms, headroom_percent, adaptive } = *spec;
        Self { max_pause_ms, headroom_percent, adaptive }
    }
}
