//! Simulated providers with the common rate limiting algorithms. They share no code with the
//! limiter.

use std::collections::VecDeque;

/// One minute. All times in these tests are in seconds.
pub const MINUTE: f64 = 60.0;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Algorithm {
    /// A token bucket that holds this many seconds of its quota, and at least one request.
    Bucket(f64),
    Sliding,
    /// A fixed window of one minute, whose boundaries are shifted by this many seconds.
    Fixed(f64),
}

/// The `Retry-After` of a 429.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Delay {
    None,
    /// The time until the request would be accepted, rounded up to whole seconds.
    Exact,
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
    pub delay: Delay,
    pub has_headers: bool,
    /// The time at which the provider stops sending headers.
    pub headers_until: f64,
    /// The share of requests that are rejected at random, regardless of the quota.
    pub random: f64,
    /// The interval in which random rejections occur.
    pub random_during: std::ops::Range<f64>,
    /// Random rejections occur only in the first `wave` seconds of each minute.
    pub wave: f64,
    /// The `Retry-After` of a random rejection.
    pub random_delay: Option<f64>,
    /// True if random rejections are 429s, with the usual headers. Otherwise they are 529s, without
    /// rate limit headers.
    pub random_is_429: bool,
    pub reset: Reset,
    /// The interval in which the provider rejects every request.
    pub outage: std::ops::Range<f64>,
    /// A change of the quotas: its time, and the factor by which they are multiplied.
    pub change: (f64, f64),
    /// Requests that are sent before this time arrive at this time, because their clients have to
    /// connect first.
    pub connects_at: f64,
    /// An additional limit that no header reports, and the length of its window. The inner
    /// provider's time is scaled so that its minute lasts for one such window.
    pub omitted: Option<(Box<Provider>, f64)>,
    /// False if the headers report only the request quota.
    pub states_tokens: bool,
    counts: [Count; 2],
}

#[derive(Debug, Clone, Default)]
struct Count {
    used: f64,
    at: f64,
    charges: VecDeque<(f64, f64)>,
}

#[derive(Debug, Clone, Copy)]
pub struct Response {
    pub is_ok: bool,
    pub retry_after: Option<f64>,
    /// The headers for the request quota and for the token quota.
    pub headers: Option<[Option<Headers>; 2]>,
}

impl Provider {
    /// A provider without headers that limits only requests.
    pub fn new(algorithm: Algorithm, rpm: u32) -> Self {
        Self {
            algorithm,
            quotas: [rpm.into(), 1e11],
            delay: Delay::None,
            has_headers: false,
            headers_until: f64::INFINITY,
            random: 0.0,
            random_during: 0.0..f64::INFINITY,
            wave: MINUTE,
            random_delay: None,
            random_is_429: false,
            reset: Reset::None,
            outage: 0.0..0.0,
            change: (0.0, 1.0),
            connects_at: 0.0,
            omitted: None,
            states_tokens: true,
            counts: Default::default(),
        }
    }

    pub fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    pub fn quotas_at(&self, now: f64) -> [f64; 2] {
        self.quotas.map(|quota| if now < self.change.0 { quota } else { quota * self.change.1 })
    }

    /// Handles a request. `dice` is a uniform random number between 0 and 1.
    pub fn request(&mut self, tokens: f64, now: f64, dice: f64) -> Response {
        let now = now.max(self.connects_at);
        if self.outage.contains(&now) {
            return Response { is_ok: false, retry_after: None, headers: None };
        }
        let is_random =
            dice < self.random && self.random_during.contains(&now) && now % MINUTE < self.wave;
        if is_random && !self.random_is_429 {
            return Response { is_ok: false, retry_after: self.random_delay, headers: None };
        }
        let (quotas, costs, algorithm) = (self.quotas_at(now), [1.0, tokens], self.algorithm);
        let capacities = [0, 1].map(|nth| match algorithm {
            Algorithm::Bucket(seconds) => (quotas[nth] * seconds / MINUTE).max(costs[nth]),
            Algorithm::Sliding | Algorithm::Fixed(_) => quotas[nth],
        });
        let waits = [0, 1].map(|nth| {
            let count = &mut self.counts[nth];
            count.advance(algorithm, quotas[nth], now);
            count.wait(algorithm, quotas[nth], count.used + costs[nth] - capacities[nth], now)
        });
        let wait = waits[0].max(waits[1]);
        let omitted = self.omitted.as_mut().filter(|_| wait == 0.0 && !is_random);
        let omitted = omitted.and_then(|(limit, window)| {
            let response = limit.request(tokens, now * MINUTE / *window, 1.0);
            let delay = response.retry_after.map(|delay| (delay * *window / MINUTE).ceil());
            (!response.is_ok).then_some(delay)
        });
        let is_ok = wait == 0.0 && !is_random && omitted.is_none();
        for (count, cost) in self.counts.iter_mut().zip(costs).filter(|_| is_ok) {
            count.used += cost;
            count.charges.extend((algorithm == Algorithm::Sliding).then_some((now, cost)));
        }
        let retry_after = match self.delay {
            _ if is_random => self.random_delay,
            _ if omitted.is_some() => omitted.flatten(),
            Delay::None => None,
            Delay::Exact => Some(wait.ceil()),
            Delay::Minute => Some(MINUTE),
        };
        let headers = [0, 1].map(|nth| {
            let (count, limit) = (&self.counts[nth], quotas[nth]);
            let until_free = |units| count.wait(algorithm, limit, units, now);
            let reset = match self.reset {
                Reset::None => None,
                Reset::Full => Some(until_free(count.used)),
                Reset::FullSeconds => Some((now + until_free(count.used)).ceil() - now.floor()),
                Reset::Oldest => Some(until_free(1.0)),
            };
            let remaining = (capacities[nth] - count.used).max(0.0);
            (nth == 0 || self.states_tokens).then_some(Headers { limit, remaining, reset })
        });
        Response {
            is_ok,
            retry_after: retry_after.filter(|_| !is_ok),
            headers: (self.has_headers && now < self.headers_until).then_some(headers),
        }
    }
}

impl Count {
    fn advance(&mut self, algorithm: Algorithm, quota: f64, now: f64) {
        match algorithm {
            Algorithm::Bucket(_) => {
                self.used = (self.used - (now - self.at) * quota / MINUTE).max(0.0);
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
                if ((now + offset) / MINUTE).floor() > ((self.at + offset) / MINUTE).floor() {
                    self.used = 0.0;
                }
            }
        }
        self.at = now;
    }

    /// The time until `excess` units have become free.
    fn wait(&self, algorithm: Algorithm, quota: f64, mut excess: f64, now: f64) -> f64 {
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
