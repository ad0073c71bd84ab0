//! A provider with a quota of tokens per minute, and the headers of OpenAI or Azure OpenAI.

use std::collections::VecDeque;
use std::fmt;

use hyper::HeaderMap;

/// A minute in seconds, the unit of all times here.
pub const MINUTE: f64 = 60.0;
/// The quota of requests, which no workload reaches.
pub const RPM: f64 = 10_000.0;

/// The tokens that a request takes from the quota when it arrives.
#[derive(Debug, Clone, Copy)]
pub enum Accounting {
    Prompt,
    /// The larger of the prompt and `max_tokens`, as OpenAI's guide states.
    Larger,
    /// The prompt plus `max_tokens`, as Azure's guide states.
    Sum,
}

impl Accounting {
    pub fn charge(self, prompt: f64, max_tokens: f64) -> f64 {
        match self {
            Self::Prompt => prompt,
            Self::Larger => prompt.max(max_tokens),
            Self::Sum => prompt + max_tokens,
        }
    }
}

#[derive(Clone)]
pub struct Provider {
    pub is_azure: bool,
    pub tpm: f64,
    accounting: Accounting,
    /// True for a token bucket, false for a sliding window.
    is_bucket: bool,
    /// The time and the tokens of each accepted request that still counts against the quota, oldest
    /// first. For a bucket, `advance` merges them into one entry.
    charges: VecDeque<(f64, f64)>,
    advanced_at: f64,
}

pub struct Response {
    /// The whole seconds until a rejected request fits; `None` for a success.
    pub retry_after: Option<f64>,
    pub headers: HeaderMap,
    /// The tokens that the request took from the quota, or would have taken if it was rejected.
    pub charge: f64,
}

impl Provider {
    pub fn new(is_azure: bool, accounting: Accounting, is_bucket: bool, tpm: f64) -> Self {
        Self { is_azure, tpm, accounting, is_bucket, charges: VecDeque::new(), advanced_at: 0.0 }
    }

    pub fn request(&mut self, prompt: f64, max_tokens: f64, now: f64) -> Response {
        self.advance(now);
        let charge = self.accounting.charge(prompt, max_tokens);
        let excess = self.used() + charge - self.tpm;
        let retry_after = (excess > 0.0).then(|| self.until_free(excess, now).ceil());
        if retry_after.is_none() {
            self.charges.push_back((now, charge));
        }

        let remaining = (self.tpm - self.used()).floor();
        let mut headers = vec![
            ("content-type", "application/json".to_owned()),
            ("x-ratelimit-limit-requests", RPM.to_string()),
            ("x-ratelimit-remaining-requests", (RPM - 1.0).to_string()),
            ("x-ratelimit-limit-tokens", self.tpm.to_string()),
            ("x-ratelimit-remaining-tokens", remaining.to_string()),
        ];
        headers.extend(retry_after.map(|seconds| ("retry-after", seconds.to_string())));
        if !self.is_azure {
            let reset = format!("{:.3}s", self.until_free(self.used(), now));
            headers.push(("x-ratelimit-reset-tokens", reset));
            headers.push(("x-ratelimit-reset-requests", "6ms".to_owned()));
        }
        let headers = headers.into_iter();
        let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        Response { retry_after, headers: headers.collect(), charge }
    }

    fn used(&self) -> f64 {
        self.charges.iter().map(|(_, tokens)| tokens).sum()
    }

    /// Frees the tokens that the bucket has refilled, or that have left the window, by `now`.
    fn advance(&mut self, now: f64) {
        if self.is_bucket {
            let used = self.used() - (now - self.advanced_at) * self.tpm / MINUTE;
            self.charges = [(now, used.max(0.0))].into();
        } else {
            self.charges.retain(|(at, _)| now < at + MINUTE);
        }
        self.advanced_at = now;
    }

    /// The time until `tokens` have returned to the quota.
    fn until_free(&self, mut tokens: f64, now: f64) -> f64 {
        if self.is_bucket {
            return tokens * MINUTE / self.tpm;
        }
        let last = self.charges.iter().find(|(_, charge)| {
            tokens -= charge;
            tokens <= 0.0
        });
        last.map_or(MINUTE, |(at, _)| at + MINUTE - now)
    }
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.is_azure { "Azure" } else { "OpenAI" };
        let algorithm = if self.is_bucket { "bucket" } else { "window" };
        write!(f, "{name}, a {algorithm} of {} that counts {:?}", self.tpm, self.accounting)
    }
}
