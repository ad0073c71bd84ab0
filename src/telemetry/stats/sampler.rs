//! Adds each finished second to the time series, unless it is a [gap](super::gaps).

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ratequeue_limiter::ResourceUsage;
use ratequeue_raft::Group;

use super::gaps::LATE;
use super::{CHUNK, Stats};

/// The pause after a failed read barrier.
const BARRIER_PAUSE: Duration = Duration::from_millis(50);

/// Returns true if the groups decide nothing while this node is down.
fn is_alone(groups: [&Group; 2]) -> bool {
    groups.iter().all(|group| group.addresses().len() == 1)
}

impl Stats {
    /// Samples the usage of these groups' resources every second. Runs forever.
    pub async fn sample(&self, groups @ [region, global]: [&Group; 2]) {
        self.skip_to_now(groups);
        let has_peers = !is_alone(groups);
        for group in groups.into_iter().filter(|group| !group.is_new()) {
            self.of(group.name(), |activities| {
                activities.lost_until = self.second() + 1;
                if has_peers {
                    activities.gaps.miss_events(self.times());
                }
            });
        }
        let sampling = async {
            loop {
                let times = self.times();
                tokio::time::sleep_until(times.due().into()).await;
                self.sample_until(groups, times.unsampled + 1);
            }
        };
        tokio::join!(sampling, self.catch_up(region), self.catch_up(global));
    }

    /// Samples the unfinished second of a node that has stopped serving, if no other node can add to it.
    pub fn sample_rest(&self, groups: [&Group; 2]) {
        if is_alone(groups) {
            self.sample_until(groups, self.second() + 1);
        }
    }

    /// Finds out when a node that is behind has caught up. Runs forever.
    async fn catch_up(&self, group: &Group) {
        loop {
            let fell_behind = self.fell_behind.notified();
            if !self.of(group.name(), |activities| activities.gaps.is_behind()) {
                fell_behind.await;
            } else if group.read_barrier().await.is_ok() {
                let applied = group.applied_index().unwrap_or_default();
                self.of(group.name(), |activities| activities.gaps.catch_up(applied));
            } else {
                tokio::time::sleep(BARRIER_PAUSE).await;
            }
        }
    }

    fn skip_to_now(&self, groups: [&Group; 2]) {
        let times = self.times();
        for group in groups {
            self.of(group.name(), |activities| {
                activities.gaps.skip(times);
                activities.maintain_history(times.second(), self.start_s);
            });
        }
        self.sampled.store(times.second(), Ordering::Relaxed);
        self.fell_behind.notify_waiters();
    }

    fn sample_until(&self, groups: [&Group; 2], end: u64) {
        let turn = self.turn.lock();
        if self.times().must_skip(is_alone(groups)) {
            self.skip_to_now(groups);
        }
        for group in groups {
            self.count_journal(group, &turn);
        }
        for second in self.sampled.load(Ordering::Relaxed)..end {
            groups.iter().for_each(|group| self.sample_group(group, second));
            self.sampled.store(second + 1, Ordering::Relaxed);
        }
    }

    fn sample_group(&self, group: &Group, second: u64) {
        // A leader stops sending entries to a follower that acknowledges none.
        let is_stuck = !group.is_leader() && group.fsyncs().pending() >= LATE;
        let may_miss_entries = is_stuck || group.leader().is_none();
        let names = self.of(group.name(), |activities| {
            activities.maintain_history(second, self.start_s);
            if may_miss_entries {
                activities.gaps.fall_behind();
            }
            (!activities.gaps.is_gap(second)).then(|| activities.history.names())
        });
        let Some(names) = names else { return self.fell_behind.notify_waiters() };

        let mut total = ResourceUsage::default();
        for chunk in names.chunks(CHUNK) {
            let usages: Vec<_> = group
                .read_now(|state, now| chunk.iter().map(|name| state.usage(name, now)).collect());
            let now_ms = self.ms_of(Instant::now());
            self.of(group.name(), |activities| {
                for (name, usage) in chunk.iter().zip(usages) {
                    let Some(mut usage) = usage else {
                        activities.remove(name);
                        continue;
                    };
                    total.queue_depth += usage.queue_depth.saturating_sub(usage.queue_duplicates);
                    total.held += usage.held;
                    activities.complete(name, &mut usage.limits, now_ms);
                    activities.sample(Some(name), second, self.start_s, &usage);
                }
            });
        }
        self.of(group.name(), |activities| activities.sample(None, second, self.start_s, &total));
    }
}
