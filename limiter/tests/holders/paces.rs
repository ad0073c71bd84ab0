//! Quotas that the provider reports to an adaptive resource. A report that lowers the pace is a
//! *cut*, and recalls the open blocks.

use ratequeue_limiter::{
    Command, Feedback, LeaseView, LimitName, Phase, ProviderQuota, Release, Reply,
};

use super::nodes::BurstTiming;
use super::setup::{MS, Rule, pick};
use super::world::{Action, World};

impl World {
    /// Reports a provider quota in the release of a committed lease. If that cuts the pace,
    /// schedules bursts of requests to every holder shortly afterwards.
    pub fn report_provider_quota(&mut self) {
        let acquire = self.acquire(1, 300, 0);
        let Ok(Reply::Acquired(view)) = self.commit(vec![Command::Acquire(acquire)]).remove(0)
        else {
            return;
        };
        let nth =
            self.setup.limits.iter().position(|limit| limit.rule != Rule::Concurrency).unwrap();
        // The provider reports this percentage of the limit's base quota.
        let quota = self.setup.limits[nth].quota(pick(&mut self.rng, &[30, 45, 70, 200]));
        let name = LimitName::new(&format!("l{nth}")).unwrap();
        let feedback = Feedback {
            observed: [(name.clone(), quota)].into(),
            quotas: [(name, ProviderQuota { limit: Some(quota), reset_ms: None })].into(),
            ..Feedback::default()
        };

        // The lease is released below, so the client stops using its slot now.
        let grant = self.grants.iter_mut().rfind(|grant| grant.lease == view.id).unwrap();
        grant.until = self.now;
        let before = self.pace(nth);
        self.commit(vec![Command::Release(Release { feedback, ..Release::new(view.id, None) })]);
        if self.pace(nth) >= before {
            return;
        }

        self.count_situation("cut");
        self.cuts.push(self.log.len() as u64);
        for node in 0..self.nodes.len() {
            if self.nodes[node].holder.has_blocks() {
                self.count_situation("block recalled by a cut");
            }
            // One burst just after each of the delays with which a replica may apply the cut.
            for delay_us in [0, MS, 11 * MS, 151 * MS] {
                self.schedule_at(self.now + delay_us, Action::Burst(node, BurstTiming::Other));
            }
        }
    }

    /// The current pace of the limit `nth`, or its quota if it has no pace.
    fn pace(&self, nth: usize) -> u64 {
        let usage = self.leader.usage(&self.setup.resource, self.log_time()).unwrap();
        usage.limits[nth].pace.unwrap_or(usage.limits[nth].quota)
    }

    /// Asserts that a holder that has applied a cut grants nothing from a block opened before it.
    pub fn check_recall(&self, node: usize, view: &LeaseView) {
        let Phase::Held(held) = &view.phase else { panic!("{view:?} is not held") };
        let applied_since_open = held.log_index..=self.nodes[node].applied as u64;
        let cut = self.cuts.iter().find(|index| applied_since_open.contains(index));
        assert!(cut.is_none(), "{view:?} is granted after the cut in entry {cut:?}");
    }
}
