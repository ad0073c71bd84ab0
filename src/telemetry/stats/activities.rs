//! Tracks a bounded number of a group's resources, and chooses those that the metrics list.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ratequeue_limiter::{
    BucketChange, BudgetEvent, Corrections, LimitUsage, NamePattern, ResourceName, ResourceUsage,
};

use super::activity::{Activity, Counts, RECENT_S, Tally};
use super::gaps::Gaps;
use super::history::History;
use super::lanes::GrantedIn;
use super::minute::{MINUTE_S, Minute, Troubles};
use super::pinned::Pinned;
use super::usage::Used;
use crate::telemetry::fast::FastCounts;

/// Maximum number of tracked resources per group. At this size the less busy half is evicted.
pub(super) const RESOURCES_MAX: usize = 10_000;
/// Maximum number of resources per group with their own metric series, and likewise of templates.
/// The others are summed into one.
pub const LISTED_MAX: usize = 1_000;
/// A resource must be this many times busier to displace a listed one, so that series do not flap.
pub const LISTED_FACTOR: u64 = 2;

/// The tracked resources of a group.
#[derive(Debug, Default)]
pub(super) struct Activities {
    by_resource: BTreeMap<ResourceName, Activity>,
    pinned: Pinned,
    /// Number of listed resources.
    listed: usize,
    /// The counters of instances, by the `match` of their template.
    pub(super) templates: BTreeMap<NamePattern, Tally>,
    /// Counted while resources were not listed. It never decreases when the list changes.
    pub(super) unlisted: Tally,
    /// Number of times that events left the journal before they were counted.
    pub(super) missed: u64,
    /// The log index up to which events are counted, once counting has begun.
    pub(super) counted_to: Option<u64>,
    /// Leader changes since the node started.
    pub(super) leader_changes: u64,
    pub(super) history: History,
    pub(super) gaps: Gaps,
    /// The second in which the history was last maintained.
    maintained_s: u64,
    /// The sum over all resources.
    total: Activity,
    /// Some resource may have recent activity.
    pub(super) has_recent: bool,
    /// Counts from before this second were lost through a restart or an eviction.
    pub(super) lost_until: u64,
    /// The second of the last event of any resource.
    last_event_s: u64,
    /// The second of the last cleanup.
    pruned_s: u64,
}

/// The sort key of a resource: busiest first, then by name.
type Rank = (Reverse<u64>, ResourceName);

fn busy(activity: &Activity, second: u64) -> u64 {
    if activity.pinned {
        return u64::MAX;
    }
    let factor = if activity.listed { LISTED_FACTOR } else { 1 };
    activity.busy.at(second).saturating_mul(factor)
}

impl Activities {
    pub(super) fn new(pinned: Pinned) -> Self {
        Self { pinned, ..Self::default() }
    }

    pub(super) fn get(&self, name: &ResourceName) -> Option<&Activity> {
        self.by_resource.get(name)
    }

    pub(super) fn remove(&mut self, name: &ResourceName) {
        if self.by_resource.remove(name).is_some_and(|activity| activity.listed) {
            self.listed = self.listed.saturating_sub(1);
        }
        self.history.retire(name);
    }

    /// Counts an event of a tracked resource. `is_counted` also updates the exported counters.
    pub(super) fn count(
        &mut self,
        name: &ResourceName,
        second: u64,
        is_counted: bool,
        count: impl Fn(&mut Counts),
    ) {
        let Some(activity) = self.by_resource.get_mut(name) else { return };
        activity.count(second, &count);
        self.total.count(second, &count);
        if is_counted {
            if activity.template.is_some() {
                count(&mut activity.exported.counts);
            }
            count(
                &mut exported(activity, &mut self.templates).unwrap_or(&mut self.unlisted).counts,
            );
        }
    }

    /// Counts a grant by its lane.
    pub(super) fn granted(
        &mut self,
        name: &ResourceName,
        second: u64,
        is_counted: bool,
        lane: GrantedIn<'_>,
        load: u64,
    ) {
        let Some(activity) = self.by_resource.get_mut(name) else { return };
        activity.granted(second, lane, load);
        if is_counted && let Some(tally) = exported(activity, &mut self.templates) {
            tally.lanes.add_exported(lane, load);
        }
    }

    /// Returns the exported sums in which the usage of a lane counts.
    pub(super) fn used(&mut self, name: &ResourceName, lane: GrantedIn<'_>) -> &mut Used {
        let activity = self.by_resource.get_mut(name);
        let tally = activity.and_then(|activity| exported(activity, &mut self.templates));
        tally.map_or(&mut self.unlisted.used.others, |tally| tally.used.of(lane))
    }

    /// Counts an effect on a budget. Its charges are not counted as grants, so that a sum over
    /// resources has each lease once. They show in the usage of its limits.
    pub(super) fn count_budget(&mut self, name: &ResourceName, event: &BudgetEvent) {
        match event {
            BudgetEvent::Charged { .. } | BudgetEvent::Synced { .. } => {}
            BudgetEvent::Corrected { corrections, .. } => self.correct(name, corrections),
            BudgetEvent::Over { entry, is_shadow } => {
                let activity = self.by_resource.get_mut(name);
                match activity.and_then(|activity| exported(activity, &mut self.templates)) {
                    Some(tally) => tally.over(*is_shadow).count(entry),
                    None => self.unlisted.over(*is_shadow).others += 1,
                }
            }
        }
    }

    /// Counts the refunds and debits of a tracked resource.
    pub(super) fn correct(&mut self, name: &ResourceName, corrections: &Corrections) {
        let Some(activity) = self.by_resource.get_mut(name) else { return };
        match exported(activity, &mut self.templates) {
            Some(tally) => tally.corrected.add(corrections),
            None => self.unlisted.corrected.add_to_others(corrections),
        }
    }

    /// Counts the changes to the token buckets of a tracked resource.
    pub(super) fn count_buckets(&mut self, name: &ResourceName, all: &[BucketChange], now_ms: u64) {
        if !all.is_empty()
            && let Some(activity) = self.by_resource.get_mut(name)
        {
            all.iter().for_each(|change| activity.windows.add(change, now_ms));
        }
    }

    /// Adds what has drained from token buckets to their `quota_used`.
    pub(super) fn complete(&self, name: &ResourceName, limits: &mut [LimitUsage], now_ms: u64) {
        if let Some(activity) = self.by_resource.get(name) {
            activity.windows.complete(limits, now_ms);
        }
    }

    /// Counts the grants and misses of this node's holder of a resource.
    pub(super) fn count_holder(&mut self, name: &ResourceName, counts: FastCounts) {
        let activity = self.by_resource.get_mut(name);
        let tally = activity.and_then(|activity| exported(activity, &mut self.templates));
        tally.unwrap_or(&mut self.unlisted).holder.add(counts);
    }

    /// Records the wait of a grant.
    pub(super) fn waited(&mut self, name: &ResourceName, second: u64, ms: u64) {
        if let Some(activity) = self.by_resource.get_mut(name) {
            activity.waited(second, ms);
            self.total.waited(second, ms);
        }
    }

    /// Raises the activity score of a tracked resource.
    pub(super) fn busy(&mut self, name: &ResourceName, second: u64) {
        if let Some(activity) = self.by_resource.get_mut(name) {
            activity.busy.add(second);
            activity.minute.last_event = Some(second);
            self.last_event_s = self.last_event_s.max(second);
        }
    }

    /// Records, for both resources, that a budget rejected a request.
    pub(super) fn note_rejection(&mut self, name: &ResourceName, budget: &str, second: u64) {
        let Ok(budget) = ResourceName::new(budget) else { return };
        if let Some(activity) = self.by_resource.get_mut(&budget) {
            activity.minute.rejected_for = Some((second, name.clone()));
        }
        if let Some(activity) = self.by_resource.get_mut(name) {
            activity.minute.rejected_by = Some((second, budget));
        }
    }

    pub(super) fn last_minute(&self, second: u64) -> Vec<(ResourceName, Minute)> {
        if self.last_event_s + MINUTE_S <= second {
            return Vec::new();
        }
        let all = self.by_resource.iter();
        all.filter_map(|(name, it)| it.last_minute(second).map(|minute| (name.clone(), minute)))
            .collect()
    }

    /// Returns the second from which no count is missing.
    pub(super) fn complete_from(&self) -> u64 {
        self.lost_until.max(self.gaps.complete_from())
    }

    /// Starts tracking a resource. `template` is the `match` of its template if it is an instance.
    /// Eviction removes half of the resources at once, so it is rare. It spares those that are listed
    /// or have time series, so that a stream of new instances does not reset their counters.
    pub(super) fn add(&mut self, name: &ResourceName, template: Option<&NamePattern>, second: u64) {
        let template = template.filter(|_| !self.pinned.contains(name));
        if let Some(pattern) = template.filter(|_| self.templates.len() < LISTED_MAX) {
            self.templates.entry(pattern.clone()).or_default();
        }
        if let Some(activity) = self.by_resource.get_mut(name) {
            if activity.template.as_ref() != template {
                // It has become an override, or an instance of another template. Its counters are
                // exported under another name, so only they start again.
                (activity.template, activity.exported) = (template.cloned(), Tally::default());
                self.listed = self.listed.saturating_sub(usize::from(activity.listed));
                activity.listed = template.is_none() && self.listed < LISTED_MAX;
                self.listed += usize::from(activity.listed);
                self.history.admit(name, template);
            }
            return;
        }
        if let Some(cut) = self.cut(RESOURCES_MAX, RESOURCES_MAX / 2, second, |_| true) {
            self.by_resource.retain(|name, activity| {
                let is_kept = activity.listed
                    || self.history.contains(name)
                    || is_before(name, activity, second, &cut);
                let has_counts = |it: Minute| it.granted > 0 || it.troubles != Troubles::default();
                if !is_kept && activity.last_minute(second).is_some_and(has_counts) {
                    self.lost_until = second + 1;
                }
                is_kept
            });
        }
        let listed = template.is_none() && self.listed < LISTED_MAX;
        let mut activity = Activity::new(listed, self.pinned.contains(name));
        activity.template = template.cloned();
        self.listed += usize::from(activity.listed);
        self.by_resource.insert(name.clone(), activity);
        self.history.admit(name, template);
    }

    /// Expires old buckets and reassigns the time series, at most once per window. `start_s` is the
    /// Unix time of second 0.
    pub(super) fn maintain_history(&mut self, second: u64, start_s: u64) {
        if second >= self.maintained_s + RECENT_S {
            self.maintained_s = second;
            self.history.expire(start_s + second);
            self.history.reassign(&self.by_resource, second);
        }
    }

    /// Adds a finished second to the series of a resource, or without a name to the total.
    pub(super) fn sample(
        &mut self,
        name: Option<&ResourceName>,
        second: u64,
        start_s: u64,
        usage: &ResourceUsage,
    ) {
        let activity = name.map_or(Some(&self.total), |name| self.by_resource.get(name));
        let happened = activity.and_then(|activity| activity.of_second(second));
        self.history.add(name, start_s + second, usage, happened);
    }

    /// Chooses up to `max` resources for the metrics, and returns their counters.
    pub(super) fn choose(&mut self, max: usize, second: u64) -> BTreeMap<ResourceName, Tally> {
        let is_eligible = |activity: &Activity| activity.template.is_none();
        let cut = self.cut(max.saturating_add(1), max, second, is_eligible);
        let mut chosen = BTreeMap::new();

        for (name, activity) in &mut self.by_resource {
            activity.listed = is_eligible(activity)
                && cut.as_ref().is_none_or(|cut| is_before(name, activity, second, cut));
            if activity.listed {
                chosen.insert(name.clone(), activity.exported.clone());
            }
        }
        self.listed = chosen.len();
        chosen
    }

    pub(super) fn busy_instances(&self, second: u64) -> Vec<(ResourceName, NamePattern, u64)> {
        let instances = self.by_resource.iter().filter_map(|(name, activity)| {
            let (pattern, score) = (activity.template.as_ref()?, activity.busy.at(second));
            (score > 0).then(|| (name.clone(), pattern.clone(), score))
        });
        instances.collect()
    }

    /// Returns the rank just after the top `kept` eligible resources, once at least `full` are
    /// tracked.
    fn cut(
        &self,
        full: usize,
        kept: usize,
        second: u64,
        is_eligible: fn(&Activity) -> bool,
    ) -> Option<Rank> {
        if self.by_resource.len() < full {
            return None;
        }
        let eligible = self.by_resource.iter().filter(|(_, activity)| is_eligible(activity));
        let ranks = eligible.map(|(name, activity)| (Reverse(busy(activity, second)), name));
        let mut ranks: Vec<(Reverse<u64>, &ResourceName)> = ranks.collect();
        if kept >= ranks.len() {
            return None;
        }
        let (_, (busy, name), _) = ranks.select_nth_unstable(kept);
        Some((*busy, (*name).clone()))
    }

    /// Frees activity that is no longer recent, at most once per window.
    pub(super) fn prune(&mut self, second: u64) {
        if self.pruned_s + RECENT_S > second {
            return;
        }
        self.pruned_s = second;
        self.has_recent = self
            .by_resource
            .values_mut()
            .fold(false, |recent, activity| activity.prune(second) | recent);
    }
}

/// Returns the counters that the metrics show for a resource: its own, or those of its template.
fn exported<'a>(
    activity: &'a mut Activity,
    templates: &'a mut BTreeMap<NamePattern, Tally>,
) -> Option<&'a mut Tally> {
    match &activity.template {
        Some(pattern) => templates.get_mut(pattern),
        None => activity.listed.then_some(&mut activity.exported),
    }
}

fn is_before(name: &ResourceName, activity: &Activity, second: u64, cut: &Rank) -> bool {
    (Reverse(busy(activity, second)), name) < (cut.0, &cut.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ResourceName {
        ResourceName::new(text).unwrap()
    }

    fn happen(activities: &mut Activities, text: &str, times: usize, second: u64) {
        activities.add(&name(text), None, second);
        (0..times).for_each(|_| activities.busy(&name(text), second));
    }

    fn chosen(activities: &mut Activities, max: usize, second: u64) -> Vec<String> {
        activities.choose(max, second).into_keys().map(|name| name.to_string()).collect()
    }

    #[test]
    fn chooses_resources_by_activity_and_then_by_name() {
        let mut activities = Activities::default();
        for (name, times) in [("a", 0), ("b", 0), ("c", 0), ("d", 1), ("e", 5)] {
            happen(&mut activities, name, times, 0);
        }
        assert_eq!(chosen(&mut activities, 3, 0), ["a", "d", "e"]);
        assert_eq!(chosen(&mut activities, 5, 0), ["a", "b", "c", "d", "e"]);
        assert_eq!(chosen(&mut activities, 0, 0), Vec::<String>::new());
    }

    #[test]
    fn a_listed_resource_stays_until_another_is_far_busier() {
        let mut activities = Activities::default();
        happen(&mut activities, "m", 10, 0);
        assert_eq!(chosen(&mut activities, 1, 0), ["m"]);
        happen(&mut activities, "a", 19, 0);
        // Simulate that "a" appeared while the list was full.
        activities.by_resource.get_mut(&name("a")).unwrap().listed = false;
        assert_eq!(chosen(&mut activities, 1, 0), ["m"]);
        happen(&mut activities, "a", 2, 0);
        assert_eq!(chosen(&mut activities, 1, 0), ["a"]);
        // "a" becomes idle.
        happen(&mut activities, "m", 1, 3_600);
        assert_eq!(chosen(&mut activities, 1, 3_600), ["m"]);
    }

    #[test]
    fn pinned_resources_are_always_chosen() {
        let pinned = Pinned::new(vec![name("z"), name("y")]).unwrap();
        let mut activities = Activities::new(pinned);
        for (name, times) in [("a", 9), ("b", 5), ("y", 0), ("z", 1)] {
            happen(&mut activities, name, times, 0);
        }
        assert_eq!(chosen(&mut activities, 3, 0), ["a", "y", "z"]);
        assert_eq!(chosen(&mut activities, 3, 1_000_000), ["a", "y", "z"]);
    }

    #[test]
    fn counters_are_monotonic_and_unlisted_resources_are_summed() {
        let mut activities = Activities::default();
        let grant = |activities: &mut Activities, text: &str, times: usize| {
            happen(activities, text, times, 0);
            (0..times).for_each(|_| {
                activities.count(&name(text), 0, true, |counts| counts.granted += 1);
            });
        };
        let shown = |activities: &mut Activities| -> Vec<(String, u64)> {
            let chosen = activities.choose(1, 0).into_iter();
            chosen.map(|(name, tally)| (name.to_string(), tally.counts.granted)).collect()
        };
        grant(&mut activities, "a", 10);
        grant(&mut activities, "b", 5);
        assert_eq!(shown(&mut activities), [("a".to_owned(), 10)]);

        // Now only "a" is listed, so the grants of "b" count towards the unlisted sum.
        grant(&mut activities, "a", 1);
        grant(&mut activities, "b", 20);
        assert_eq!(shown(&mut activities), [("b".to_owned(), 5)]);
        assert_eq!(activities.unlisted.counts.granted, 20);
        grant(&mut activities, "a", 100);
        grant(&mut activities, "b", 1);
        assert_eq!(activities.unlisted.counts.granted, 120);

        // "a" is listed again, and its counter resumes from its last value.
        assert_eq!(shown(&mut activities), [("a".to_owned(), 11)]);
        grant(&mut activities, "a", 1);
        assert_eq!(shown(&mut activities), [("a".to_owned(), 12)]);
        assert_eq!(activities.unlisted.counts.granted, 120);
    }

    #[test]
    fn instances_count_under_their_template_and_displace_no_listed_resource() {
        let (mut activities, users) = (Activities::default(), NamePattern::new("a*").unwrap());
        activities.add(&name("quiet"), None, 0);
        for n in 0..2 * RESOURCES_MAX {
            let instance = name(&format!("a{n}"));
            activities.add(&instance, Some(&users), 0);
            activities.busy(&instance, 0);
            activities.count(&instance, 0, true, |counts| counts.granted += 1);
        }
        assert_eq!(chosen(&mut activities, LISTED_MAX, 0), ["quiet"]);
        assert_eq!(activities.templates[&users].counts.granted, 2 * RESOURCES_MAX as u64);
        assert!(activities.by_resource.len() <= RESOURCES_MAX);
    }

    #[test]
    fn an_instance_keeps_its_activity_when_it_becomes_an_override() {
        let (mut activities, tenant) = (Activities::default(), name("tenant:a"));
        activities.add(&tenant, Some(&NamePattern::new("tenant:*").unwrap()), 0);
        activities.busy(&tenant, 0);
        activities.count(&tenant, 0, true, |counts| counts.granted += 1);
        activities.add(&tenant, None, 1);

        let activity = activities.get(&tenant).unwrap();
        assert!(activity.listed && activity.busy.at(1) > 0);
        assert_eq!(activity.of_second(0).unwrap().counts.granted, 1);
        assert_eq!(activity.exported.counts.granted, 0, "the template has exported that grant");
    }

    #[test]
    fn eviction_keeps_the_busy_resources() {
        let mut activities = Activities::default();
        happen(&mut activities, "zzz", 1, 0);
        for n in 0..RESOURCES_MAX {
            activities.add(&name(&format!("n{n:06}")), None, 0);
        }
        assert_eq!(activities.by_resource.len(), RESOURCES_MAX / 2 + 1);
        assert!(activities.get(&name("zzz")).is_some());
    }
}
