//! Applies a holder's report of the provider's response. Feedback can only lower what is admitted.

use smallvec::SmallVec;

use crate::caps;
use crate::lease::usage::ReportKind;
use crate::limit::Limit;
use crate::limit::refill::Reading;
use crate::model::event::EventKind;
use crate::model::feedback::{Feedback, WorkOutcome};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::lease_id::LeaseId;
use crate::model::outcome::Refusal;
use crate::model::time::{LogTime, us};
use crate::state::feedback::pacer::{Signal, Verdict};
use crate::state::feedback::paces::Attempt;
use crate::state::lease::{LeaseRecord, LeaseStage, OutageRole};
use crate::state::store::records::EditLease;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// An observation that applies: the id of its limit's counter, the units that the provider has left,
/// and the end of the debit.
type Observation = (u32, u64, Option<LogTime>);

impl State {
    /// Checks that every observed limit is a rate limit of the resource.
    pub(crate) fn check_feedback(
        &self,
        id: ResourceId,
        feedback: &Feedback,
    ) -> Result<(), Refusal> {
        for name in feedback.observed.keys() {
            let problem = match self.records.resource(id)?.spec.limits.get(name) {
                Some(limit) if limit.rule.is_rate() => continue,
                Some(_) => "is a concurrency limit, and only rate limits can be observed",
                None => "is not a limit of this resource",
            };
            return Err(Refusal::Malformed(format!("observed: {name} {problem}")));
        }
        Ok(())
    }

    /// Applies feedback around `report_usage`. The outcome goes first, since that may end the lease,
    /// and the observations last, since they include its usage.
    pub(crate) fn with_feedback(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
        feedback: &Feedback,
        kind: ReportKind,
        has_usage: bool,
        report_usage: impl FnOnce(&mut Self, &mut Entry) -> Result<(), InvariantViolation>,
    ) -> Result<(), InvariantViolation> {
        let id = self.records.lease(lease.number())?.resource;
        let resource = self.records.resource(id)?;
        let is_plain = resource.pause.is_none() && !resource.spec.feedback.adaptive;
        if is_plain && *feedback == Feedback::default() {
            return report_usage(self, entry);
        }
        let paces = resource.paces();
        let age_us = entry.now.since_us(attempt_of(self.records.lease(lease.number())?).sent_at);
        let observations = self.observations(entry.now, lease.number(), feedback)?;

        self.note_outcome(lease.number(), feedback.outcome)?;
        self.follow_limits(entry.now, lease.number(), feedback)?;
        let is_exempt = feedback.overloaded && self.apply_overload(entry.now, lease.number())?;
        match feedback.outcome {
            Some(WorkOutcome::Throttled) if !is_exempt => {
                self.apply_rejection(entry, lease, feedback)?;
            }
            Some(outcome @ (WorkOutcome::Throttled | WorkOutcome::Failed)) => {
                let retry_after_ms = feedback.retry_after_ms;
                let event = EventKind::Reported { lease, outcome, retry_after_ms };
                entry.emit(self.records.resource(id)?, event);
            }
            Some(WorkOutcome::Ok) | None if kind == ReportKind::Final => {
                self.apply_success(entry, lease.number(), feedback, has_usage)?;
            }
            Some(WorkOutcome::Ok) => self.detect_recovery(entry, lease.number())?,
            None => {}
        }
        report_usage(self, entry)?;
        self.apply_observations(entry, lease, &observations, age_us)?;

        let resource = self.records.resource(id)?;
        resource.pace_events(&paces).into_iter().for_each(|event| entry.emit(resource, event));
        Ok(())
    }

    /// The observations of a report, without those of an earlier calendar period.
    fn observations(
        &self,
        now: LogTime,
        seq: LeaseSeq,
        feedback: &Feedback,
    ) -> Result<SmallVec<[Observation; 4]>, InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let observations = self.records.resource(lease.resource)?.limits().filter_map(|limit| {
            let remaining = *feedback.observed.get(limit.name)?;
            let reset_ms = feedback.quotas.get(limit.name).and_then(|quota| quota.reset_ms);
            let ends = reset_ms.map(|reset_ms| now.after_ms(reset_ms));
            let latest = self.holds_until(&limit, lease, now);
            let ends = ends.into_iter().chain(latest).min();
            let has_ended =
                ends.is_some_and(|ends| ends <= now) && self.level().gates_observations();
            (!has_ended).then_some((limit.counter.id, remaining, ends))
        });
        Ok(observations.collect())
    }

    /// The time after which an observation of a calendar limit is not to be trusted, if any.
    fn holds_until(&self, limit: &Limit<'_>, lease: &LeaseRecord, now: LogTime) -> Option<LogTime> {
        let calendar = limit.spec.calendar()?;
        let period = self.periods().get(&calendar)?;
        let is_earlier = match &lease.stage {
            LeaseStage::Held(holding) => match limit.charge_in(&holding.charges) {
                Some(charge) if charge.epoch == limit.counter.epoch => {
                    charge.mark != period.generation.into()
                }
                // The mark, if any, is not that of a period.
                Some(_) | None => lease.origin().at < period.began,
            },
            LeaseStage::Waiting { .. } | LeaseStage::Ended(_) => lease.arrived < period.began,
        };
        if is_earlier {
            return Some(now);
        }
        // The provider's clock may be behind. `began` is also set when a calendar is first used.
        let length_ms = calendar.period.length_ms();
        let brief = |ms: u64| ms.min(length_ms / caps::RESET_SKEW_DIVISOR);
        let is_early = now < period.began.after_ms(brief(caps::RESET_SKEW_MS))
            && period.ends_at.in_ms(now) >= length_ms / 8 * 7;
        is_early.then(|| now.after_ms(brief(caps::EARLY_OBSERVATION_MS)))
    }

    /// Records the quotas that the provider reports.
    fn follow_limits(
        &mut self,
        now: LogTime,
        seq: LeaseSeq,
        feedback: &Feedback,
    ) -> Result<(), InvariantViolation> {
        if feedback.quotas.is_empty() {
            return Ok(());
        }
        let level = self.level();
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let age_us = now.since_us(attempt_of(lease).sent_at);
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        let is_throttled = record.pause.as_ref().is_some_and(|it| now < it.throttled_until);
        let seemed_free = is_throttled && level.believes_headers() && record.is_shown_free(now);
        let settings = record.spec.feedback;
        for mut limit in record.limits_mut() {
            let stated = feedback.quotas.get(limit.name).copied().unwrap_or_default();
            let Some((quota, &remaining)) = stated.limit.zip(feedback.observed.get(limit.name))
            else {
                continue;
            };
            limit.follow(quota, remaining, limit.cost(&lease.load), settings, now);
            if let Some(reset_us) = stated.reset_ms.filter(|_| level.follows_buckets()).map(us) {
                limit.learn_refill(Reading { limit: quota, remaining, reset_us, age_us });
            }
        }
        // A 429 overtakes the successes of its burst. If their headers show that the burst has
        // filled a quota, it must not repeat after the pause.
        if seemed_free && !record.is_shown_free(now) {
            record.space_out(&lease.load, now);
        }
        Ok(())
    }

    /// Lowers the limits to the remaining quotas that the provider reports.
    fn apply_observations(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
        observations: &[Observation],
        age_us: u64,
    ) -> Result<(), InvariantViolation> {
        if observations.is_empty() {
            return Ok(());
        }
        let level = self.level();
        let EditLease { lease: held, resource, changes, .. } =
            self.records.lease_mut(lease.number())?;
        let record = changes.edit(held.resource.key(), &mut resource.record);
        let settings = record.spec.feedback;
        let mut debited = Vec::new();
        for mut limit in record.limits_mut() {
            let found = observations.iter().find(|(id, ..)| *id == limit.counter.id);
            let Some(&(id, remaining, ends)) = found else { continue };
            let (units, slack) = if level.gates_observations() {
                limit.observe(
                    remaining,
                    (limit.cost(&held.load), age_us),
                    ends,
                    settings,
                    level,
                    entry.now,
                )
            } else {
                limit.observe_in_counter(remaining, settings.headroom_percent, entry.now)
            };
            entry.surplus.entry(id).and_modify(|surplus| *surplus = slack.min(*surplus));
            limit.list(units, &mut debited);
        }
        if !debited.is_empty() {
            entry.emit(resource, EventKind::Observed { lease, debited });
        }
        Ok(())
    }

    /// Counts a release as a success, unless it has no outcome and follows a `throttled` report. Only
    /// evidence of a response ends an outage, or raises an open quota.
    fn apply_success(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        feedback: &Feedback,
        has_usage: bool,
    ) -> Result<(), InvariantViolation> {
        let (lease, level) = (self.records.lease(seq)?, self.level());
        if !level.counts_successes() || (feedback.outcome.is_none() && lease.origin().is_rejected) {
            return Ok(());
        }
        let is_proven = feedback.outcome.is_some()
            || !feedback.observed.is_empty()
            || has_usage
            || lease.has_totals()
            || !level.needs_evidence();
        if is_proven {
            self.detect_recovery(entry, seq)?;
        }
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        record.count_success(attempt_of(lease), is_proven, entry.now);
        Ok(())
    }

    /// Passes a success to the outage detector, if any, and emits the resulting change of the pause.
    fn detect_recovery(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        if resource.outage_detector().is_none() {
            return Ok(());
        }
        let (before, was_active) = (resource.paused(entry.now), resource.resumes_at().is_some());
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        record.detect_recovery(seq, attempt_of(lease), entry.now);
        match resource.paused(entry.now) {
            Some(view) if before.as_ref() != Some(&view) => {
                entry.emit(resource, EventKind::Paused(view));
            }
            None if was_active && resource.resumes_at().is_none() => {
                entry.emit(resource, EventKind::Resumed);
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Counts an overload. Returns true if it is exempt from pausing the resource and cutting the pace,
    /// because the lease has bypassed the queue or the provider has recovered since.
    fn apply_overload(&mut self, now: LogTime, seq: LeaseSeq) -> Result<bool, InvariantViolation> {
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        let sent_at = attempt_of(lease).sent_at;
        let is_exempt = lease.outage == OutageRole::Bypassed || record.has_recovered_since(sent_at);
        // An exempt report must not start a new detector.
        if !is_exempt || record.outage_detector().is_some() {
            record.count_overload(seq, sent_at, now);
        }
        if is_exempt {
            record.refund_bypass(attempt_of(lease), now);
            let progress = changes.edit(seq.key(), lease).progress.get_or_insert_default();
            progress.throttled = Some((now, None));
        }
        Ok(is_exempt)
    }

    /// Applies a `throttled` report, which pauses the resource and may cut its pace.
    fn apply_rejection(
        &mut self,
        entry: &mut Entry,
        id: LeaseId,
        feedback: &Feedback,
    ) -> Result<(), InvariantViolation> {
        let (retry_after_ms, now, level) = (feedback.retry_after_ms, entry.now, self.level());
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(id.number())?;
        // A resent extend, or a release that repeats its report, must not lengthen the pause.
        let last = lease.progress.as_ref().and_then(|progress| progress.throttled);
        if last.is_some_and(|(until, delay)| now < until && delay == retry_after_ms) {
            return Ok(());
        }
        let outcome = WorkOutcome::Throttled;
        entry.emit(resource, EventKind::Reported { lease: id, outcome, retry_after_ms });

        if !feedback.overloaded && resource.outage_detector().is_some() {
            let record = changes.edit(lease.resource.key(), &mut resource.record);
            if let Some(detector) = record.outage_detector_mut() {
                detector.count_rate_limit(now);
            }
        }

        let max_pause_ms = resource.spec.feedback.max_pause_ms;
        if max_pause_ms == 0 {
            return Ok(());
        }
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        if let Some(pacer) = record.open_pacer().filter(|_| level.tolerates_noise()) {
            pacer.expect_noise(resource.live.held.len() as u64, now);
        }
        let is_exhausted = record.limits().any(|limit| {
            let remaining = feedback.observed.get(limit.name);
            remaining.is_some_and(|remaining| *remaining < limit.cost(&lease.load).max(1))
        });
        let is_contradicted =
            level.believes_headers() && !is_exhausted && record.is_shown_free(now);
        let attempt = attempt_of(lease);
        let signal = Signal { retry_after_ms, is_exhausted, is_contradicted };
        let verdict = record.count_rejection(attempt, signal, now);
        let (mut until, mut is_longer) = (now.after_ms(caps::REPEATED_REPORT_MS), false);
        if matches!(
            verdict,
            Verdict::Pause | Verdict::HonorDelay | Verdict::ProbePause | Verdict::React
        ) {
            let pause = record.pause.get_or_insert_default();
            if verdict == Verdict::ProbePause {
                pause.end_backoff();
            }
            is_longer = pause.throttle(feedback, max_pause_ms, now);
            until = pause.throttled_until;
        }
        match verdict {
            Verdict::React => record.react(attempt, signal, true, now),
            Verdict::ProbePause => record.react(attempt, signal, false, now),
            Verdict::EndProbePauses => record.end_spacing(now),
            Verdict::Restore(estimates) => record.restore(estimates, now),
            Verdict::Noise => record.replace_rejected(attempt, now),
            Verdict::Pause if level.tolerates_noise() => record.space_out(attempt.load, now),
            Verdict::Ignore | Verdict::HonorDelay | Verdict::Pause => {}
        }
        let lease = changes.edit(id.number().key(), lease);
        lease.progress.get_or_insert_default().throttled = Some((until, retry_after_ms));
        if let Some(view) = resource.paused(now).filter(|_| is_longer) {
            entry.emit(resource, EventKind::Paused(view));
        }
        Ok(())
    }
}

/// The latest request under a lease. After a `throttled` report, that is a retry.
fn attempt_of(lease: &LeaseRecord) -> Attempt<'_> {
    let retried_at = lease.progress.as_ref().and_then(|progress| progress.throttled);
    let sent_at = retried_at.map_or(lease.origin().at, |(until, _)| until);
    let charges = match &lease.stage {
        LeaseStage::Held(holding) if retried_at.is_none() => &*holding.charges,
        LeaseStage::Held(_) | LeaseStage::Waiting { .. } | LeaseStage::Ended(_) => &[],
    };
    Attempt { load: &lease.load, sent_at, charges }
}
