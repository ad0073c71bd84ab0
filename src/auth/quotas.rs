//! Per-key quotas, which stop one API key from exhausting a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_limiter::caps::API_KEYS_MAX;
use ratequeue_limiter::{ApiKey, KeyId, LogTime, Throttle};

use super::NotAdmitted;

/// Audit records per second for denied requests, so that their sender cannot fill the disk.
const DENIALS_PER_S: u64 = 10;

/// The class of a request, which selects the quotas that it counts against.
///
/// A key that exhausts its quotas with acquires must still be able to keep and release its leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Counts against `requests_per_s` and the key's share of concurrent requests.
    General,
    /// An extend or release whose lease this node cannot attribute to the key, such as one in
    /// another region. Like `General`, but with a separate allowance of `requests_per_s`.
    LeaseUpdate,
    /// A read or poll of the key's own lease. It may take long, so it counts against the share.
    OwnLeaseRead,
    /// An extend or release of the key's own lease. Always admitted.
    OwnLeaseUpdate,
}

/// The usage of all keys on one node.
#[derive(Debug)]
pub struct Quotas {
    start: Instant,
    rates: Mutex<BTreeMap<(KeyId, Traffic), Throttle>>,
    denials: Mutex<Throttle>,
    requests: Arc<Shares>,
    streams: Arc<Shares>,
}

impl Quotas {
    /// Creates the quotas of a node with this capacity of concurrent requests and event streams.
    pub fn new(requests: u32, streams: u32) -> Self {
        Self {
            start: Instant::now(),
            rates: Mutex::default(),
            denials: Mutex::new(Throttle::new(DENIALS_PER_S)),
            requests: Shares::new(requests),
            streams: Shares::new(streams),
        }
    }

    /// Admits a request. It counts as in flight until the slot is dropped.
    pub fn admit(&self, key: &ApiKey, traffic: Traffic) -> Result<Option<KeySlot>, NotAdmitted> {
        if traffic == Traffic::OwnLeaseUpdate {
            return Ok(None);
        }
        let slot = self.requests.take(key.id).ok_or(NotAdmitted::Requests)?;
        self.admit_rate(key, traffic)?;
        Ok(Some(slot))
    }

    /// Counts a request against `requests_per_s`, if that applies to its class.
    pub fn admit_rate(&self, key: &ApiKey, traffic: Traffic) -> Result<(), NotAdmitted> {
        if let Some(per_s) = key.requests_per_s.filter(|_| traffic != Traffic::OwnLeaseRead) {
            let mut rates = self.rates.lock();
            if rates.len() > 2 * API_KEYS_MAX {
                // Only keys that no longer exist can make the map this large.
                rates.clear();
            }
            let rate =
                rates.entry((key.id, traffic)).or_insert_with(|| Throttle::new(per_s.into()));
            rate.admit(self.now()).map_err(|us| NotAdmitted::Rate(Duration::from_micros(us)))?;
        }
        Ok(())
    }

    /// Admits an event stream. It counts as open until the slot is dropped.
    pub fn admit_stream(&self, id: KeyId) -> Result<KeySlot, NotAdmitted> {
        self.streams.take(id).ok_or(NotAdmitted::Streams(self.streams.per_key))
    }

    /// Returns true if one more denied request may be written to the audit log.
    pub fn may_log_denial(&self) -> bool {
        self.denials.lock().admit(self.now()).is_ok()
    }

    fn now(&self) -> LogTime {
        LogTime(u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX))
    }
}

/// A capacity of which one key may use three quarters.
#[derive(Debug)]
struct Shares {
    per_key: u32,
    used: Mutex<BTreeMap<KeyId, u32>>,
}

impl Shares {
    fn new(capacity: u32) -> Arc<Self> {
        Arc::new(Self { per_key: capacity - capacity / 4, used: Mutex::default() })
    }

    fn take(self: &Arc<Self>, id: KeyId) -> Option<KeySlot> {
        let mut used = self.used.lock();
        let count = used.entry(id).or_default();
        if *count >= self.per_key {
            return None;
        }
        *count += 1;
        Some(KeySlot { shares: Arc::clone(self), id })
    }
}

/// One unit of a key's share, returned on drop.
#[derive(Debug)]
pub struct KeySlot {
    shares: Arc<Shares>,
    id: KeyId,
}

impl Drop for KeySlot {
    fn drop(&mut self) {
        let mut used = self.shares.used.lock();
        let Some(count) = used.get_mut(&self.id) else { return };
        *count -= 1;
        if *count == 0 {
            used.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::keyring::test_key;
    use super::*;

    #[test]
    fn acquires_do_not_use_up_the_rate_of_lease_requests() {
        let (quotas, key) = (Quotas::new(4, 4), ApiKey { requests_per_s: Some(1), ..test_key(1) });
        for traffic in [Traffic::General, Traffic::LeaseUpdate] {
            quotas.admit(&key, traffic).unwrap();
            let rejected = quotas.admit(&key, traffic).unwrap_err();
            assert!(matches!(rejected, NotAdmitted::Rate(wait) if wait <= Duration::from_secs(1)));
        }
        for traffic in [Traffic::OwnLeaseRead, Traffic::OwnLeaseUpdate].repeat(3) {
            quotas.admit(&key, traffic).unwrap();
        }
    }

    #[test]
    fn a_key_leaves_a_quarter_to_others_and_can_still_release() {
        let (quotas, key) = (Quotas::new(4, 4), test_key(1));
        let slots = [(); 3].map(|()| quotas.admit(&key, Traffic::General).unwrap());
        for traffic in [Traffic::General, Traffic::OwnLeaseRead] {
            assert_eq!(quotas.admit(&key, traffic).unwrap_err(), NotAdmitted::Requests);
        }
        quotas.admit(&key, Traffic::OwnLeaseUpdate).unwrap();
        quotas.admit(&test_key(2), Traffic::General).unwrap();
        drop(slots);
        assert!(quotas.requests.used.lock().is_empty());
    }
}
