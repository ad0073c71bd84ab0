//! Applies the results of the [outage detector](super::outage_detector) to its resource. The end of an
//! outage lifts the pause and restores the paces.
//!
//! The overload of a request that has bypassed the queue changes neither a pause nor a pace.

use crate::model::ids::LeaseSeq;
use crate::model::time::LogTime;
use crate::state::feedback::outage_detector::OutageDetector;
use crate::state::feedback::paces::Attempt;
use crate::state::resource::ResourceRecord;

/// The health of a provider, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Up,
    Suspect,
    Down,
}

impl ResourceRecord {
    pub(crate) fn outage_detector(&self) -> Option<&OutageDetector> {
        self.pause.as_ref()?.overloads.as_ref()?.detector.as_ref()
    }

    pub(crate) fn outage_detector_mut(&mut self) -> Option<&mut OutageDetector> {
        self.pause.as_mut()?.overloads.as_mut()?.detector.as_mut()
    }

    pub(crate) fn health(&self) -> Health {
        self.outage_detector()
            .map_or(Health::Up, |it| if it.is_outage() { Health::Down } else { Health::Suspect })
    }

    /// Returns true if a pool should prefer another resource: this one has an outage, and needs no probe.
    pub(crate) fn should_be_avoided(&self, now: LogTime) -> bool {
        self.outage_detector()
            .is_some_and(|detector| detector.is_certain(now) || detector.is_probed())
    }

    /// The milliseconds since the first overload of the present outage, if there is one.
    pub(crate) fn outage_ms(&self, now: LogTime) -> Option<u64> {
        self.outage_detector()
            .filter(|detector| detector.is_outage())
            .map(|detector| now.since_us(detector.began) / 1000)
    }

    /// Counts an overload, before it can cut a pace.
    pub(crate) fn count_overload(&mut self, seq: LeaseSeq, sent_at: LogTime, now: LogTime) {
        if let Some(detector) = self.outage_detector_mut() {
            return detector.count_overload(seq, sent_at, now);
        }
        let detector = OutageDetector::new(self.estimates(), now);
        self.pause.get_or_insert_default().open_overloads().detector = Some(detector);
    }

    /// Returns true if an outage has ended since a request was sent.
    pub(crate) fn has_recovered_since(&self, sent_at: LogTime) -> bool {
        let overloads = self.pause.as_ref().and_then(|pause| pause.overloads.as_ref());
        overloads.is_some_and(|overloads| sent_at < overloads.ended)
    }

    /// Saves the current paces for the end of an outage to restore, except those of the given counters.
    pub(crate) fn keep_cuts(&mut self, except: &[u32]) {
        let present = self.estimates().into_iter().filter(|(id, _)| !except.contains(id));
        if let Some(detector) = self.outage_detector_mut() {
            detector.estimates.retain(|(id, _)| except.contains(id));
            detector.estimates.extend(present);
        }
    }

    /// Removes the detector if this success shows that the provider is up. After an outage, it also lifts
    /// the pause and undoes the cuts.
    pub(crate) fn detect_recovery(&mut self, seq: LeaseSeq, attempt: Attempt<'_>, now: LogTime) {
        let Some(detector) = self.outage_detector_mut() else { return };
        if !detector.remove_sample(seq) && attempt.sent_at <= detector.since {
            // Under noise, a detector can last long. No outage has caused the cuts so far, so they stay.
            if !detector.is_outage() && attempt.sent_at > detector.began {
                self.keep_cuts(&[]);
            }
            return;
        }
        let Some(pause) = &mut self.pause else { return };
        let detector = pause.overloads.as_mut().and_then(|overloads| overloads.detector.take());
        let Some(detector) = detector.filter(OutageDetector::is_outage) else { return };
        pause.end_outage(now);
        let is_limited = now < pause.throttled_until;
        self.restore(detector.estimates, now);
        self.end_spacing(now);
        if is_limited {
            self.space_out(attempt.load, now);
        }
    }

    /// Refunds a rejected request to the pace that it has bypassed.
    pub(crate) fn refund_bypass(&mut self, attempt: Attempt<'_>, now: LogTime) {
        self.reject_charges(attempt, now);
        self.replace_rejected(attempt, now);
    }
}
