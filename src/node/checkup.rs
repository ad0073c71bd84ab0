//! Measures this node about once a second, and publishes its [health](super::health).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ratequeue_api::cluster::{HealthProblem, Notice};
use ratequeue_raft::{Group, NodeId};
use ratequeue_storage::Fsyncs;

use super::health::{Cause, Diagnosis, SLOW, Syncs, Trend, Vitals};
use super::{Member, Node};
use crate::auth::keyring::unix_ms;
use crate::telemetry::notices;

/// The range of the time between two checkups. A fixed one could match the period of a CPU quota.
const INTERVAL_MS: std::ops::Range<u64> = 700..1_000;
/// A log whose last syncs were slow is synced again after this many checkups without a write.
/// Otherwise an idle node would never notice that its disk has recovered.
const IDLE_CHECKUPS: u32 = 12;
/// A leader counts as lost after this long without contact.
const LEADER_LOST_AFTER: Duration = Duration::from_secs(3);
/// A node is partitioned when it has lacked a neighbor's leader for this long. The nodes of a region
/// notice the loss or the return of a leader a few seconds apart.
const PARTITIONED_AFTER: Duration = Duration::from_secs(5);

/// Keeps this node's vitals current. Runs forever.
pub async fn run(node: &Node) {
    let member = node.joined().await;
    let mut checkup = Checkup { process: rand::random(), ..Checkup::default() };
    loop {
        let mut vitals = checkup.measure(member, Instant::now());
        vitals.was_slow = node.candidacy.was_slow();
        vitals.is_stopping = node.is_leaving();
        vitals.notices = own_notices(node, &member.region);
        let unserved = checkup.diagnose(member, &mut vitals, Instant::now());
        publish(member, vitals, unserved);

        let due = Instant::now() + Duration::from_millis(rand::random_range(INTERVAL_MS));
        let timer = node.options.consensus.spawn(async move {
            tokio::time::sleep_until(due.into()).await;
            due.elapsed()
        });
        tokio::select! {
            biased;
            lateness = timer => {
                let Ok(lateness) = lateness else { return };
                checkup.stalls.record(lateness, Instant::now());
            }
            () = member.regions.health.recheck.notified() => {}
        }
    }
}

/// Publishes new vitals without waiting for the next checkup.
pub fn hurry(node: &Node) {
    if let Some(member) = node.member() {
        member.regions.health.recheck.notify_one();
    }
}

#[derive(Debug, Default)]
struct Checkup {
    process: u64,
    syncs: Syncs,
    stalls: Trend,
    /// In the order of [`Member::groups`].
    groups: [GroupHistory; 2],
}

/// One group as of the last checkup.
#[derive(Debug, Default)]
struct GroupHistory {
    fsyncs: Fsyncs,
    idle_checkups: u32,
    /// The last leader that this node was in contact with, and when.
    leader: Option<(NodeId, Instant)>,
    /// Since when this node has lacked a leader that a neighbor has.
    lacks_leader_since: Option<Instant>,
}

impl GroupHistory {
    /// Returns the mean and the latest duration of the syncs since the last call, if there were any.
    fn syncs(&mut self, group: &Group) -> Option<(Duration, Duration)> {
        let now = group.fsyncs();
        let before = std::mem::replace(&mut self.fsyncs, now);
        let count = u32::try_from(now.count - before.count).unwrap_or(u32::MAX);
        let mean = (now.time - before.time).checked_div(count);
        let pending = Some(now.pending()).filter(|age| !age.is_zero());
        let sample = mean.or(pending);
        self.idle_checkups =
            if sample.is_some() { 0 } else { self.idle_checkups.saturating_add(1) };
        if self.idle_checkups == IDLE_CHECKUPS && now.expected() >= SLOW {
            group.probe_disk();
        }
        Some((sample?, now.expected()))
    }

    fn leader(&mut self, group: &Group, now: Instant) -> Option<NodeId> {
        self.leader = group.leader().map(|leader| (leader, now)).or(self.leader);
        self.leader.filter(|(_, at)| now - *at < LEADER_LOST_AFTER).map(|(leader, _)| leader)
    }
}

impl Checkup {
    fn measure(&mut self, member: &Member, now: Instant) -> Vitals {
        let [region, global] = &mut self.groups;
        let syncs = [region.syncs(&member.region), global.syncs(&member.global)];
        if let Some((mean, latest)) = syncs.into_iter().flatten().max_by_key(|(_, latest)| *latest)
        {
            self.syncs.record(mean, latest, now);
        }
        // A node that restarts during a partition knows only the global commits on its own disk.
        if matches!(syncs, [_, None]) && member.regions.peers().is_some() {
            member.global.flush_commit();
        }

        let links = member.regions.health.links(now);
        // A firewall may let the leader's heartbeats in, but no request out.
        let responds = |leader: &NodeId| links.get(leader).is_none_or(|link| !link.is_down);
        Vitals {
            process: self.process,
            sync: self.syncs.delay(now),
            latest_sync: self.syncs.latest(),
            stall: self.stalls.delay(now),
            region_leader: region.leader(&member.region, now).filter(responds),
            global_leader: global.leader(&member.global, now).filter(responds),
            without_majority: without_majority(member),
            links,
            ..Vitals::default()
        }
    }

    /// Adds the node's problems to its vitals. Returns the groups that it should leave to others.
    fn diagnose(
        &mut self,
        member: &Member,
        own: &mut Vitals,
        now: Instant,
    ) -> BTreeMap<String, String> {
        let nodes = member.regions.nodes().into_values();
        let regions: BTreeMap<_, _> = nodes.map(|node| (node.id, node.region)).collect();
        member.regions.health.retain(|node| regions.contains_key(node));
        let others = &member.regions.health.others(now);
        let diagnosis = Diagnosis { node: member.region.node(), own, others, regions: &regions };

        let (mut problems, mut unserved) = (diagnosis.problems(), BTreeMap::new());
        *member.regions.health.substitute.write() = diagnosis.substitute(&problems);
        let lacks =
            [diagnosis.lacks(|it| it.region_leader), diagnosis.lacks(|it| it.global_leader)];
        for (history, lacks) in self.groups.iter_mut().zip(lacks) {
            let since = &mut history.lacks_leader_since;
            *since = (lacks && !own.has_hung_disk()).then(|| since.unwrap_or(now));
        }
        let is_partitioned = self.groups.each_ref().map(|history| {
            history.lacks_leader_since.is_some_and(|since| now - since >= PARTITIONED_AFTER)
        });
        let voters = member.region.status().voters.into_keys().collect();
        let causes = diagnosis.unserved(is_partitioned, &voters);
        for ((group, is_partitioned), cause) in
            member.groups().iter().zip(is_partitioned).zip(causes)
        {
            let name = group.name();
            let detail = format!("it cannot reach the leader of group {name}, but its region can");
            if is_partitioned {
                problems.push(Cause::Partitioned.problem(detail.clone()));
            }
            if let Some(cause) = cause {
                let why =
                    if cause == Cause::DiskHung { "its disk hangs".to_owned() } else { detail };
                unserved.insert(name.to_owned(), why);
            }
        }
        (own.bad_links, own.problems) = (diagnosis.bad_links().len(), problems);
        unserved
    }
}

/// Returns the term of each group that this node has led for some time without a majority.
fn without_majority(member: &Member) -> BTreeMap<String, u64> {
    let is_lost = |group: &&Group| {
        group.is_leader() && group.leader().is_none() && group.leaderless_for() >= LEADER_LOST_AFTER
    };
    let lost = member.groups().into_iter().filter(is_lost);
    lost.map(|group| (group.name().to_owned(), group.status().term)).collect()
}

/// Returns the notices that other nodes cannot derive from the global group.
pub fn own_notices(node: &Node, region: &Group) -> Vec<Notice> {
    let (now_ms, mut found) = (unix_ms(), Vec::new());
    if region.is_leader() {
        found = notices::of_bounds(region.name(), &region.read(|state| state.capacities(now_ms)));
    }
    let first = node.options.first_certificate_expiry();
    found.extend(first.and_then(|at_ms| notices::of_certificate(region.node(), at_ms, now_ms)));
    found.extend(node.admission_control.report.notice(region.node()));
    found
}

fn publish(member: &Member, vitals: Vitals, unserved: BTreeMap<String, String>) {
    let health = &member.regions.health;
    if let (Some(peers), Ok(pong)) = (member.regions.peers(), serde_json::to_vec(&vitals)) {
        peers.set_pong(pong.into());
    }
    let problems = vitals.problems.clone();
    let before = std::mem::replace(&mut *health.own.lock(), vitals).problems;
    if *health.unserved.borrow() != unserved {
        health.unserved.send_replace(unserved);
    }

    for HealthProblem { cause, detail, .. } in &problems {
        if before.iter().all(|known| known.cause != *cause) {
            tracing::warn!(cause, detail, "this node is unhealthy");
        }
    }
    if problems.is_empty() && !before.is_empty() {
        tracing::info!("this node is healthy again");
    }
}
