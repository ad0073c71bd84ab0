//! Moves leadership to a better node: see `docs/internals/decisions/0081-global-leader.md`.
//!
//! Once a second, a leader collects the [`Standing`] of the other members, and [`choice`] tells it
//! whether to stay. It moves only after the same reason has held for a while.

mod choice;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_api::cluster::NodeView;
use ratequeue_limiter::LEVEL_REGIONS;
use ratequeue_raft::{ChangeError, Group, NodeId};

use super::LAG_MAX;
use super::book::AddressBook;
use super::survey::response_timeout;
use crate::node::candidacy::Standing;
use crate::node::peer_calls::{PeerAnswer, PeerCall};
use crate::node::{Member, Node};
use choice::{Reason, Survey};

const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// The time for a member's report, beyond the round trips. A stopping leader waits this long for a
/// member that hangs.
const STANDING_TIMEOUT: Duration = Duration::from_millis(300);
/// A failed transfer interrupts the group, so each one doubles the wait, up to this many times.
const DOUBLINGS_MAX: u32 = 5;
/// Failed transfers are forgotten after this long without a reason to move.
const FAILURES_KEPT: Duration = Duration::from_secs(60);

impl Reason {
    /// Returns for how long the reason must hold. When a whole region is lost or returns, the nodes
    /// notice that a few seconds apart, and one of them briefly seems to reach more regions.
    fn patience(self) -> Duration {
        Duration::from_secs(match self {
            Self::Ineligible => 2,
            Self::Unreachable | Self::Slow => 5,
            Self::Latency => 15,
        })
    }
}

/// Moves the leadership of this node's groups when another voter is a better place. Runs forever.
pub async fn watch(node: &Node) {
    let member = node.joined().await;
    if member.regions.peers().is_some() {
        join_all(member.groups().map(|group| watch_group(node, member, group))).await;
    }
}

async fn watch_group(node: &Node, member: &Member, group: &Group) {
    let (mut pending, mut failures): (Option<(Reason, Instant)>, u32) = (None, 0);
    let (mut advised_at, mut was_advised) = (Instant::now(), false);
    loop {
        tokio::time::sleep(SURVEY_INTERVAL).await;
        let Some((to, reason)) = advice(node, member, group).await else {
            // A bad link can make one survey fail.
            if !std::mem::take(&mut was_advised) {
                pending = None;
            }
            continue;
        };
        if advised_at.elapsed() >= FAILURES_KEPT {
            failures = 0;
        }
        (advised_at, was_advised) = (Instant::now(), true);
        // A sick leader may alternate between two equally urgent reasons.
        pending.take_if(|(before, _)| before.patience() != reason.patience());
        let (_, since) = pending.get_or_insert((reason, advised_at));
        if since.elapsed() < reason.patience() * 2_u32.pow(failures) {
            continue;
        }

        // Keeps a membership change from being recorded during the transfer.
        let Ok(_admitting) = node.changes.admitting.try_lock() else { continue };
        if !may_move(member, group) {
            continue;
        }
        tracing::info!(group = group.name(), to, ?reason, "moving leadership to a better node");
        failures = match group.transfer_leadership(Some(to)).await {
            Ok(_) => {
                if reason == Reason::Slow {
                    node.candidacy.record_slow();
                }
                0
            }
            // The voter has just missed a heartbeat, and nothing was started.
            Err(ChangeError::Refused(_)) => continue,
            Err(error) => {
                tracing::warn!(group = group.name(), to, %error, "leadership transfer failed");
                DOUBLINGS_MAX.min(failures + 1)
            }
        };
        pending = None;
    }
}

fn may_move(member: &Member, group: &Group) -> bool {
    // A membership change can wait indefinitely for a node, and survives the failure of a leader.
    let has_failed = member.regions.health.own.lock().has_hung_disk();
    group.is_leader()
        && knows_standings(member)
        && group.status().is_settled()
        && (has_failed
            || AddressBook::of(&member.global.members_applied()).changes().next().is_none())
}

/// Returns true if every node can report its standing.
fn knows_standings(member: &Member) -> bool {
    member.global.level() >= LEVEL_REGIONS
}

async fn advice(node: &Node, member: &Member, group: &Group) -> Option<(NodeId, Reason)> {
    let is_global = group.name() == member.global.name();
    if !may_move(member, group) {
        return None;
    }
    let is_pinned = is_global && node.candidacy.is_pinned(group.status().term);
    survey(node, member, group).await.advice(is_pinned)
}

async fn survey(node: &Node, member: &Member, group: &Group) -> Survey {
    let mut members = member.regions.nodes();
    let own = group.members_applied();
    members.retain(|id, _| own.contains_key(id));
    let asking = members.values().map(async |of| Some((of.id, standing(node, member, of).await?)));
    let standings = join_all(asking).await.into_iter().flatten().collect();

    let status = group.status();
    // Entries that are in flight count as lag, and a distant voter always has some.
    let lag_max = LAG_MAX + status.last_log_index.zip(status.committed).map_or(0, in_flight);
    let lags = status.progress.iter().filter(|(id, progress)| {
        status.voters.contains_key(id) && progress.matched.is_some() && progress.lag <= lag_max
    });
    let mut vitals = member.regions.health.all(group.node());
    vitals.retain(|id, _| members.contains_key(id));
    Survey {
        vitals,
        is_regional: group.name() == member.region.name(),
        leader: group.node(),
        regions: members.into_iter().map(|(id, view)| (id, view.region)).collect(),
        lags: lags.map(|(id, progress)| (*id, progress.lag)).collect(),
        voters: status.voters.keys().copied().collect(),
        standings,
    }
}

fn in_flight((last, committed): (u64, u64)) -> u64 {
    last.saturating_sub(committed)
}

async fn standing(node: &Node, member: &Member, of: &NodeView) -> Option<Standing> {
    if of.id == node.options.id {
        return Some(node.standing());
    }
    if member.regions.contact(&of.region).silent.contains(&of.id) {
        return None;
    }
    // The first request also opens a connection.
    let round_trips = if of.region == node.options.region { 0 } else { 4 };
    let within = STANDING_TIMEOUT + node.options.cluster.round_trip() * round_trips;
    let answer = member.regions.call_node(of, &PeerCall::Standing, within).await.ok()?;
    if let PeerAnswer::Standing(standing) = answer { Some(standing) } else { None }
}

/// Transfers leadership to the best eligible voter, or to the most up-to-date one if none is.
async fn step_down(node: &Node, member: &Member, group: &Group) -> Result<NodeId, ChangeError> {
    if group.is_leader()
        && knows_standings(member)
        && let Some(to) = survey(node, member, group).await.successor()
    {
        match group.transfer_leadership(Some(to)).await {
            // The voter has just become unreachable, and nothing was started.
            Err(ChangeError::Refused(_)) => {}
            // The voter has not caught up, but another one may have.
            Err(error @ ChangeError::NotTaken { .. }) if group.is_leader() => {
                return group.transfer_leadership(None).await.or(Err(error));
            }
            result => return result,
        }
    }
    group.transfer_leadership(None).await
}

/// Transfers the leadership of a stopping node's groups, to avoid an election timeout.
pub async fn leave(node: &Node) {
    let Some(member) = node.member().filter(|member| member.regions.peers().is_some()) else {
        return;
    };
    for group in member.groups() {
        if group.is_leader()
            && group.status().voters.len() > 1
            && let Err(error) = step_down(node, member, group).await
        {
            tracing::warn!(group = group.name(), %error, "leadership transfer failed");
        }
    }
}

/// Transfers leadership for an operator, and tells the new leader that it was chosen.
///
/// # Errors
/// This node is not the leader, or the target did not take over.
pub async fn transfer(
    node: &Node,
    member: &Member,
    group: &Group,
    to: Option<NodeId>,
) -> Result<NodeId, ChangeError> {
    let leader = match to {
        Some(to) => group.transfer_leadership(Some(to)).await?,
        None if group.is_leader() && group.status().voters.len() == 1 => {
            let why =
                format!("group {} has no other voter, so it stops with this node", group.name());
            return Err(ChangeError::Refused(why));
        }
        None => step_down(node, member, group).await?,
    };
    // A drain chooses no leader. It only excludes one.
    if !knows_standings(member) || (to.is_none() && node.candidacy.is_drained()) {
        return Ok(leader);
    }

    let global_term = (group.name() == member.global.name()).then(|| group.status().term);
    if leader == node.options.id {
        node.candidacy.appoint(global_term);
    } else if let Some(view) = member.regions.nodes().get(&leader) {
        let call = PeerCall::Appoint { global_term };
        if let Err(error) = member.regions.call_node(view, &call, response_timeout(node)).await {
            tracing::warn!(leader, %error, "the new leader does not know that it must stay");
        }
    }
    Ok(leader)
}
