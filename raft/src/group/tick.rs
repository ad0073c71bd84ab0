//! Timer tasks: ticks when something is due, keepalives for the requests waiting on this node, and
//! keepalives for all waiters after an election.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use ratequeue_limiter::{Command, Keepalive, LeaseId, LogTime, State, caps as core_caps};
use tokio::sync::{mpsc, oneshot, watch};

use crate::caps;
use crate::group::handle::WeakGroup;
use crate::propose::proposal::{Responder, Submitted};
use crate::propose::space::DiskPressure;
use crate::replica::Replica;
use crate::replica::role::Role;

/// Submits commands for the group's background tasks.
#[derive(Clone)]
pub(crate) struct TaskSubmitter {
    pub queue: mpsc::WeakSender<Submitted>,
}

impl TaskSubmitter {
    /// Returns whether the command was applied, or `None` if the group is gone.
    pub async fn submit(&self, command: Command) -> Option<bool> {
        let queue = self.queue.upgrade()?;
        let (answer, answered) = oneshot::channel();
        let answer = Responder::Single(answer);
        queue.send(Submitted { command, answer, since: Instant::now() }).await.ok()?;
        drop(queue);
        Some(matches!(answered.await, Ok(Ok(_))))
    }
}

/// While this node leads, submits a tick whenever something is due, records can be evicted, or the
/// clock needs recording.
pub(crate) async fn tick(
    replica: Arc<Replica>,
    room: impl Fn() -> DiskPressure,
    commands: TaskSubmitter,
) {
    let mut roles = replica.roles.subscribe();
    let mut evict_from = LogTime::default();
    while wait_to_lead(&mut roles).await {
        // A due time of zero means work left over from an earlier entry.
        let due = replica.due.arm();
        let room = room();
        let forgets = evict_at(&replica, room).max(evict_from);
        let now = replica.clock.now();
        let next =
            [due, clock_tick_at(&replica, room)].into_iter().flatten().fold(forgets, Ord::min);
        if next > now {
            tokio::select! {
                () = tokio::time::sleep(Duration::from_micros(next.since_us(now))) => {}
                () = replica.due.earlier() => {}
                _ = roles.changed() => {}
            }
            continue;
        }

        evict_from = after(now, caps::EVICTION_INTERVAL);
        match commands.submit(Command::Tick).await {
            None => return,
            Some(true) => {}
            Some(false) => tokio::time::sleep(caps::RETRY_PAUSE).await,
        }
    }
}

/// Returns when to tick for eviction alone. Normally that is delayed, because client traffic evicts
/// records too. Under disk pressure it is not, since a smaller state may let a checkpoint fit. With
/// nothing retained, returns when to check again.
fn evict_at(replica: &Replica, room: DiskPressure) -> LogTime {
    match replica.machine.read().state.next_forgotten() {
        Some(at) if room < DiskPressure::Enough => at,
        Some(at) => after(at, caps::EVICTION_DELAY),
        None => after(replica.clock.now(), caps::EVICTION_DELAY),
    }
}

/// Returns when a tick should record the current time: while the state depends on it, unless the
/// disk is nearly full.
fn clock_tick_at(replica: &Replica, room: DiskPressure) -> Option<LogTime> {
    replica.read(|state| {
        let interval_us = state.clock_interval_us().filter(|_| room == DiskPressure::Enough)?;
        Some(state.now().after_us(interval_us))
    })
}

fn after(at: LogTime, pause: Duration) -> LogTime {
    at.after_us(u64::try_from(pause.as_micros()).unwrap_or(u64::MAX))
}

/// Periodically sends the leader keepalives for the leases that requests wait for on this node.
pub(crate) async fn keep_alive(replica: Arc<Replica>, group: WeakGroup) {
    loop {
        replica.attachments.any().await;
        let next = tokio::time::Instant::now() + caps::KEEPALIVE_INTERVAL;
        let Some(group) = group.upgrade() else { return };
        let is_detached = |lease| replica.read(|state| state.is_detached(lease));
        let alive = replica.attachments.take_alive(is_detached);
        let chunks = alive.chunks(core_caps::KEEPALIVE_LEASES_MAX);

        // Concurrently, or the last would arrive too late with many waiters and a distant leader.
        let said = futures::stream::iter(chunks).for_each_concurrent(
            caps::KEEPALIVES_AT_ONCE,
            |leases| async {
                let waits = |state: &State| {
                    leases.iter().copied().filter(|id| state.is_waiting(*id)).collect()
                };
                let leases: Vec<LeaseId> = replica.read(|state| waits(state));
                if !leases.is_empty() {
                    // The next round retries. A waiter survives two missed keepalives.
                    let _ = group.submit(Command::Keepalive(Keepalive { leases })).await;
                }
            },
        );

        said.await;
        drop(group);
        tokio::time::sleep_until(next).await;
    }
}

/// Renews every waiting lease shortly after this node is elected. No keepalive could be logged
/// without a leader, and the previous leader's clients need time to reconnect.
pub(crate) async fn renew_after_election(replica: Arc<Replica>, commands: TaskSubmitter) {
    let mut roles = replica.roles.subscribe();
    let mut kept = None;
    loop {
        let is_new = |role: &Role| role.leading.is_some() && role.leading != kept;
        let Ok(leading) = roles.wait_for(is_new).await.map(|role| role.leading) else { return };
        kept = leading;

        let since = tokio::time::Instant::now();
        for after in caps::RENEW_WAITERS_AFTER {
            // Wait first, so that this work does not compete with reconnecting clients.
            let deposed = roles.wait_for(|role| role.leading != leading);
            if tokio::time::timeout_at(since + after, deposed).await.is_ok() {
                break;
            }
            let leads = || roles.borrow().leading == leading;
            if !renew_waiters(&replica, &commands, leads).await {
                return;
            }
        }
    }
}

/// Renews all waiting leases while this node leads. Returns false if the group is gone.
async fn renew_waiters(
    replica: &Replica,
    commands: &TaskSubmitter,
    leads: impl Fn() -> bool,
) -> bool {
    let mut from = Some(0);
    while let Some(start) = from
        && leads()
    {
        let (leases, next) =
            replica.read(|state| state.waiting_from(start, core_caps::KEEPALIVE_LEASES_MAX));
        let submitted = match leases.is_empty() {
            true => Some(true),
            false => commands.submit(Command::Keepalive(Keepalive { leases })).await,
        };
        match submitted {
            None => return false,
            Some(true) => from = next,
            Some(false) => tokio::time::sleep(caps::RETRY_PAUSE).await,
        }
    }
    true
}

/// Waits until this node leads. Returns false if the group is gone.
pub(crate) async fn wait_to_lead(roles: &mut watch::Receiver<Role>) -> bool {
    roles.wait_for(|role| role.leading.is_some()).await.is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicU64, Ordering};

    use ratequeue_limiter::{
        Kind, LeaseSpec, LimitDraft, LimitName, PutResource, QueueSpec, Reply, RequestId,
        ResourceName, ResourceSpec,
    };

    use super::*;
    use crate::format::types::LeaderId;
    use crate::propose::proposal::Applied;
    use crate::replica::Machine;
    use crate::replica::checkpoint_trigger::{CheckpointPolicy, CheckpointTrigger};
    use crate::replica::clock::{Clock, LogClock};

    /// A manually advanced clock.
    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn now(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }
    }

    fn put() -> Command {
        let quota =
            LimitDraft { kind: Some(Kind::Concurrency), quota: Some(1), ..LimitDraft::default() };
        let limits = BTreeMap::from([(LimitName::new("slots").unwrap(), quota)]);
        Command::PutResource(PutResource::new(
            RequestId::new("put").unwrap(),
            ResourceName::new("r").unwrap(),
            ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap(),
        ))
    }

    /// Returns the times of the first two ticks after a resource is created in an idle group, in
    /// ms.
    async fn ticks_with(room: DiskPressure) -> [u64; 2] {
        ticks_after(vec![put()], room).await
    }

    async fn ticks_after(commands: Vec<Command>, room: DiskPressure) -> [u64; 2] {
        let mut machine = Machine::default();
        machine.state.apply(1, LogTime(0), commands);
        let hand = Arc::new(ManualClock::default());
        let clock = Arc::new(LogClock::new(hand.clone(), LogTime(0)));
        let (checkpoints, _requests) = CheckpointTrigger::new(CheckpointPolicy::default());
        let replica = Replica::new("g".to_owned(), 1, machine, clock, checkpoints, 0, 1);
        let leading = Some(LeaderId { term: 1, node_id: 1 });
        replica.roles.set(Role { leading, leader: Some(1) });
        let replica = Arc::new(replica);

        let (queue, mut submitted) = mpsc::channel(1);
        let commands = TaskSubmitter { queue: queue.downgrade() };
        let ticking = tokio::spawn(tick(Arc::clone(&replica), move || room, commands));
        let mut at_ms = [0; 2];
        for at in &mut at_ms {
            let answer = loop {
                replica.due.nudge();
                // Let the ticker run until it sleeps or submits.
                for _ in 0..5 {
                    tokio::task::yield_now().await;
                }
                if let Ok(Submitted { command: Command::Tick, answer, .. }) = submitted.try_recv() {
                    break answer;
                }
                assert!(hand.0.fetch_add(50, Ordering::Relaxed) < 1_000_000, "no tick comes");
            };
            *at = hand.0.load(Ordering::Relaxed);
            answer.send(Ok(Applied { index: 2, outcome: Ok(Reply::Noted) }));
        }
        ticking.abort();
        at_ms
    }

    #[tokio::test]
    async fn records_the_time_during_a_pause_without_leases() {
        let pause = Command::Pause(ratequeue_limiter::Pause {
            for_ms: Some(20_000),
            ..ratequeue_limiter::Pause::new(
                RequestId::new("pause").unwrap(),
                ResourceName::new("r").unwrap(),
            )
        });
        assert_eq!(ticks_after(vec![put(), pause], DiskPressure::Enough).await[0], 5_000);
    }

    #[tokio::test]
    async fn old_records_are_evicted_without_requests() {
        assert_eq!(ticks_with(DiskPressure::Enough).await, [120_000, 120_100]);
        assert_eq!(ticks_with(DiskPressure::Low).await, [60_000, 60_100]);
    }
}
