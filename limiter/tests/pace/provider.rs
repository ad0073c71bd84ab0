//! Simulated providers with the common rate limiting algorithms. They share no code with the
//! limiter.

use std::collections::VecDeque;

/// One minute. All times in these tests are in seconds.
pub const MINUTE: f64 = 60.0;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Algorithm {
    /// A token bucket that holds this many seconds of its quota, and at least one request.
    Bucket(f64),
    /// A sliding window of one minute.
    Sliding,
    /// A fixed window of one minute, whose boundaries are shifted by this many seconds.
    Fixed(f64),
}

/// The `Retry-After` of a 429.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RetryAfter {
    None,
    /// The time until the request would be accepted, rounded up to whole seconds.
    Exact,
    /// Always 60 seconds.
    Minute,
}

/// The `reset` header.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Reset {
    None,
    /// The time until the whole quota is free.
    Full,
    /// Like `Full`, but in whole seconds, as when the header is a date.
    FullSeconds,
    /// The time until the oldest request leaves a window.
    Oldest,
}

/// The rate limit headers for one quota.
#[derive(Debug, Clone, Copy)]
pub struct Headers {
    pub limit: f64,
    pub remaining: f64,
    pub reset: Option<f64>,
}

#[derive(Debug, Clone)]
pub struct Provider {
    pub algorithm: Algorithm,
    /// Requests and tokens per minute.
    pub quotas: [f64; 2],
    pub retry_after: RetryAfter,
    pub has_headers: bool,
    /// The time at which the provider stops sending headers.
    pub headers_until: f64,
    /// The share of requests that are rejected at random, regardless of the quota (*noise*).
    pub noise_share: f64,
    /// The interval in which random rejections occur.
    pub noise_during: std::ops::Range<f64>,
    /// Random rejections occur only during this many seconds at the start of each minute.
    pub noise_seconds_per_minute: f64,
    /// The `Retry-After` of a random rejection.
    pub noise_retry_after: Option<f64>,
    /// True if random rejections are 429s, with the usual headers. Otherwise they are 529s, without
    /// rate limit headers.
    pub noise_is_429: bool,
    pub reset: Reset,
    /// The interval in which the provider rejects every request.
    pub outage: std::ops::Range<f64>,
    /// A change of the quotas: its time, and the factor by which they are multiplied.
    pub quota_change: (f64, f64),
    /// Requests that are sent before this time arrive at this time, because their clients have to
    /// connect first.
    pub connects_at: f64,
    /// An additional limit that no header reports, and the length of its window. The inner
    /// provider's time is scaled so that its minute lasts for one such window.
    pub hidden_limit: Option<(Box<Provider>, f64)>,
    /// False if the headers report only the request quota.
    pub has_token_headers: bool,
    /// The usage of the request quota and of the token quota.
    counters: [Counter; 2],
}

/// The usage of one quota.
#[derive(Debug, Clone, Default)]
struct Counter {
    /// The units in use at the time `updated_at`.
    used: f64,
    updated_at: f64,
    /// For a sliding window: the time and the cost of each accepted request, oldest first.
    charges: VecDeque<(f64, f64)>,
}

#[derive(Debug, Clone, Copy)]
pub struct Response {
    pub is_ok: bool,
    pub retry_after: Option<f64>,
    /// The headers for the request quota and for the token quota.
    pub headers: Option<[Option<Headers>; 2]>,
    /// True for a 529.
    pub is_overloaded: bool,
}

impl Response {
    fn overload(retry_after: Option<f64>) -> Self {
        Self { is_ok: false, retry_after, headers: None, is_overloaded: true }
    }
}

impl Provider {
    /// A provider without headers that limits only requests.
    pub fn new(algorithm: Algorithm, rpm: u32) -> Self {
        Self {
            algorithm,
            quotas: [rpm.into(), 1e11],
            retry_after: RetryAfter::None,
            has_headers: false,
            headers_until: f64::INFINITY,
            noise_share: 0.0,
            noise_during: 0.0..f64::INFINITY,
            noise_seconds_per_minute: MINUTE,
            noise_retry_after: None,
            noise_is_429: false,
            reset: Reset::None,
            outage: 0.0..0.0,
            quota_change: (0.0, 1.0),
            connects_at: 0.0,
            hidden_limit: None,
            has_token_headers: true,
            counters: Default::default(),
        }
    }

    pub fn with(mut self, configure: impl FnOnce(&mut Self)) -> Self {
        configure(&mut self);
        self
    }

    /// The quotas at the time `now`, taking `quota_change` into account.
    pub fn quotas_at(&self, now: f64) -> [f64; 2] {
        self.quotas.map(
            |quota| if now < self.quota_change.0 { quota } else { quota * self.quota_change.1 },
        )
    }

    /// Handles a request. `sample` is a uniform random number between 0 and 1, which decides
    /// whether the request is rejected at random.
    pub fn request(&mut self, tokens: f64, now: f64, sample: f64) -> Response {
        let now = now.max(self.connects_at);
        if self.outage.contains(&now) {
            return Response::overload(None);
        }
        let is_noise = sample < self.noise_share
            && self.noise_during.contains(&now)
            && now % MINUTE < self.noise_seconds_per_minute;
        if is_noise && !self.noise_is_429 {
            return Response::overload(self.noise_retry_after);
        }
        // In these arrays, index 0 is for requests and index 1 for tokens.
        let (quotas, costs, algorithm) = (self.quotas_at(now), [1.0, tokens], self.algorithm);
        let capacities = [0, 1].map(|nth| match algorithm {
            Algorithm::Bucket(seconds) => (quotas[nth] * seconds / MINUTE).max(costs[nth]),
            Algorithm::Sliding | Algorithm::Fixed(_) => quotas[nth],
        });
        let waits = [0, 1].map(|nth| {
            let counter = &mut self.counters[nth];
            counter.advance(algorithm, quotas[nth], now);
            counter.time_until_free(
                algorithm,
                quotas[nth],
                counter.used + costs[nth] - capacities[nth],
                now,
            )
        });
        let wait = waits[0].max(waits[1]);
        // The hidden limit sees only the requests that would otherwise be accepted.
        let hidden_limit = self.hidden_limit.as_mut().filter(|_| wait == 0.0 && !is_noise);
        // `Some` if the hidden limit rejects the request. It holds the optional `Retry-After`.
        let hidden_rejection = hidden_limit.and_then(|(limit, window)| {
            // A `sample` of 1.0 never causes a random rejection.
            let response = limit.request(tokens, now * MINUTE / *window, 1.0);
            let delay = response.retry_after.map(|delay| (delay * *window / MINUTE).ceil());
            (!response.is_ok).then_some(delay)
        });
        let is_ok = wait == 0.0 && !is_noise && hidden_rejection.is_none();
        for (counter, cost) in self.counters.iter_mut().zip(costs).filter(|_| is_ok) {
            counter.used += cost;
            counter.charges.extend((algorithm == Algorithm::Sliding).then_some((now, cost)));
        }
        let retry_after = match self.retry_after {
            _ if is_noise => self.noise_retry_after,
            _ if hidden_rejection.is_some() => hidden_rejection.flatten(),
            RetryAfter::None => None,
            RetryAfter::Exact => Some(wait.ceil()),
            RetryAfter::Minute => Some(MINUTE),
        };
        let headers = [0, 1].map(|nth| {
            let (counter, limit) = (&self.counters[nth], quotas[nth]);
            let until_free = |units| counter.time_until_free(algorithm, limit, units, now);
            let reset = match self.reset {
                Reset::None => None,
                Reset::Full => Some(until_free(counter.used)),
                Reset::FullSeconds => Some((now + until_free(counter.used)).ceil() - now.floor()),
                Reset::Oldest => Some(until_free(1.0)),
            };
            let remaining = (capacities[nth] - counter.used).max(0.0);
            (nth == 0 || self.has_token_headers).then_some(Headers { limit, remaining, reset })
        });
        Response {
            is_overloaded: false,
            is_ok,
            retry_after: retry_after.filter(|_| !is_ok),
            headers: (self.has_headers && now < self.headers_until).then_some(headers),
        }
    }
}

impl Counter {
    /// Frees the units that have drained or left the window by `now`.
    fn advance(&mut self, algorithm: Algorithm, quota: f64, now: f64) {
        match algorithm {
            Algorithm::Bucket(_) => {
                self.used = (self.used - (now - self.updated_at) * quota / MINUTE).max(0.0);
            }
            Algorithm::Sliding => {
                while let Some((_, cost)) =
                    self.charges.front().filter(|(at, _)| at + MINUTE <= now)
                {
                    self.used -= cost;
                    self.charges.pop_front();
                }
            }
            Algorithm::Fixed(offset) => {
                if ((now + offset) / MINUTE).floor() > ((self.updated_at + offset) / MINUTE).floor()
                {
                    self.used = 0.0;
                }
            }
        }
        self.updated_at = now;
    }

    /// The time until `excess` units have become free.
    fn time_until_free(&self, algorithm: Algorithm, quota: f64, mut excess: f64, now: f64) -> f64 {
        match algorithm {
            _ if excess <= 0.0 => 0.0,
            Algorithm::Bucket(_) => excess * MINUTE / quota,
            Algorithm::Sliding => {
                let last = self.charges.iter().find(|(_, cost)| {
                    excess -= cost;
                    excess <= 0.0
                });
                last.map_or(MINUTE, |(at, _)| at + MINUTE - now)
            }
            Algorithm::Fixed(offset) => MINUTE - (now + offset) % MINUTE,
        }
    }
}
