//! The tasks that let time pass: ticks when something is due, keepalives for the calls that wait
//! here, and one for every place in the queue when a new leader begins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use ratequeue_limiter::{Command, Keepalive, LeaseId, LogTime, State, caps as core_caps};
use tokio::sync::{mpsc, oneshot, watch};

use crate::caps;
use crate::group::handle::WeakGroup;
use crate::propose::proposal::{Answer, Submitted};
use crate::propose::space::DiskPressure;
use crate::replica::Replica;
use crate::replica::role::Role;

/// A way to submit for the group's own tasks.
#[derive(Clone)]
pub(crate) struct OwnCommands {
    pub queue: mpsc::WeakSender<Submitted>,
}

impl OwnCommands {
    /// Whether it was applied. `None` when the group is gone.
    pub async fn submit(&self, command: Command) -> Option<bool> {
        let queue = self.queue.upgrade()?;
        let (answer, answered) = oneshot::channel();
        let answer = Answer::Alone(answer);
        queue.send(Submitted { command, answer, since: Instant::now() }).await.ok()?;
        drop(queue);
        Some(matches!(answered.await, Ok(Ok(_))))
    }
}

/// Submits a tick whenever the state says that something is due, or could be forgotten, while this
/// node leads. Asleep otherwise.
pub(crate) async fn tick(
    replica: Arc<Replica>,
    room: impl Fn() -> DiskPressure,
    commands: OwnCommands,
) {
    let mut roles = replica.roles.subscribe();
    let mut forgets_from = LogTime::default();
    while wait_to_lead(&mut roles).await {
        // What is due at the beginning of time is work that is left over.
        let due = replica.due.arm();
        let room = room();
        let forgets = forgets_at(&replica, room).max(forgets_from);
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

        forgets_from = after(now, caps::FORGET_INTERVAL);
        match commands.submit(Command::Tick).await {
            None => return,
            Some(true) => {}
            Some(false) => tokio::time::sleep(caps::RETRY_PAUSE).await,
        }
    }
}

/// When a tick is to let the group forget, though nothing is due: some time later, so that those
/// who call do it on the way; at once while there is no room for a checkpoint of all that it
/// remembers, and the log cannot be purged for want of one. Where nothing is remembered, when to
/// look again.
fn forgets_at(replica: &Replica, room: DiskPressure) -> LogTime {
    match replica.machine.read().state.next_forgotten() {
        Some(at) if room < DiskPressure::Enough => at,
        Some(at) => after(at, caps::FORGET_PATIENCE),
        None => after(replica.clock.now(), caps::FORGET_PATIENCE),
    }
}

/// Returns when a tick should record the current time: while leases are live, unless the disk is
/// nearly full.
fn clock_tick_at(replica: &Replica, room: DiskPressure) -> Option<LogTime> {
    replica.read(|state| {
        let is_needed = state.leases_live() > 0 && room == DiskPressure::Enough;
        is_needed.then(|| after(state.now(), caps::CLOCK_TICK_INTERVAL))
    })
}

fn after(at: LogTime, pause: Duration) -> LogTime {
    at.after_us(u64::try_from(pause.as_micros()).unwrap_or(u64::MAX))
}

/// Says every few seconds, to whoever leads, that somebody still waits for the leases to which
/// calls are attached here.
pub(crate) async fn keep_alive(replica: Arc<Replica>, group: WeakGroup) {
    loop {
        replica.attachments.any().await;
        let next = tokio::time::Instant::now() + caps::KEEPALIVE_INTERVAL;
        let Some(group) = group.upgrade() else { return };
        let is_detached = |lease| replica.read(|state| state.is_detached(lease));
        let alive = replica.attachments.take_alive(is_detached);
        let chunks = alive.chunks(core_caps::KEEPALIVE_LEASES_MAX);

        // Side by side: with many calls and a leader far away, one after the other would come too
        // late for the last.
        let said = futures::stream::iter(chunks).for_each_concurrent(
            caps::KEEPALIVES_AT_ONCE,
            |leases| async {
                let waits = |state: &State| {
                    leases.iter().copied().filter(|id| state.is_waiting(*id)).collect()
                };
                let leases: Vec<LeaseId> = replica.read(|state| waits(state));
                if !leases.is_empty() {
                    // What was not taken comes again next time; a place outlives two of them.
                    let _ = group.submit(Command::Keepalive(Keepalive { leases })).await;
                }
            },
        );

        said.await;
        drop(group);
        tokio::time::sleep_until(next).await;
    }
}

/// Keeps every place in the queue, soon after this node has become the leader. While there was no
/// leader nobody could show that he is there, and the calls that were attached at the last one have
/// to find another node: all of them have the whole time for it from then on.
pub(crate) async fn keep_all(replica: Arc<Replica>, commands: OwnCommands) {
    let mut roles = replica.roles.subscribe();
    let mut kept = None;
    loop {
        let is_new = |role: &Role| role.leading.is_some() && role.leading != kept;
        let Ok(leading) = roles.wait_for(is_new).await.map(|role| role.leading) else { return };
        kept = leading;

        let since = tokio::time::Instant::now();
        for after in caps::KEEP_ALL_AFTER {
            // Callers come back at once, and have the node to themselves until then.
            let deposed = roles.wait_for(|role| role.leading != leading);
            if tokio::time::timeout_at(since + after, deposed).await.is_ok() {
                break;
            }
            let leads = || roles.borrow().leading == leading;
            if !keep_each(&replica, &commands, leads).await {
                return;
            }
        }
    }
}

/// Keeps the places that there are, as long as this node leads. False when the group is gone.
async fn keep_each(replica: &Replica, commands: &OwnCommands, leads: impl Fn() -> bool) -> bool {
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

/// False when the group is gone.
pub(crate) async fn wait_to_lead(roles: &mut watch::Receiver<Role>) -> bool {
    roles.wait_for(|role| role.leading.is_some()).await.is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicU64, Ordering};

    use ratequeue_limiter::{
        Condition, Kind, LeaseSpec, LimitDraft, LimitName, PutResource, QueueSpec, Reply,
        RequestId, ResourceName, ResourceSpec,
    };

    use super::*;
    use crate::format::types::LeaderId;
    use crate::propose::proposal::Applied;
    use crate::replica::Machine;
    use crate::replica::clock::{Clock, LogClock};
    use crate::replica::growth::{CheckpointPolicy, CheckpointTrigger};

    /// Time that passes by hand.
    #[derive(Default)]
    struct Hand(AtomicU64);

    impl Clock for Hand {
        fn now(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }
    }

    fn put() -> Command {
        let quota =
            LimitDraft { kind: Some(Kind::Concurrency), quota: Some(1), ..LimitDraft::default() };
        let limits = BTreeMap::from([(LimitName::new("slots").unwrap(), quota)]);
        Command::PutResource(PutResource {
            request: RequestId::new("put").unwrap(),
            resource: ResourceName::new("r").unwrap(),
            spec: ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap(),
            condition: Condition::Any,
        })
    }

    /// How long after a resource was made, when nobody calls any more, a tick comes, and the next
    /// one, in ms.
    async fn ticks_with(room: DiskPressure) -> [u64; 2] {
        let mut machine = Machine::default();
        machine.state.apply(1, LogTime(0), vec![put()]);
        let hand = Arc::new(Hand::default());
        let clock = Arc::new(LogClock::new(hand.clone(), LogTime(0)));
        let (checkpoints, _requests) = CheckpointTrigger::new(CheckpointPolicy::default());
        let replica = Replica::new("g".to_owned(), 1, machine, clock, checkpoints, 0, 1);
        let leading = Some(LeaderId { term: 1, node_id: 1 });
        replica.roles.set(Role { leading, leader: Some(1) });
        let replica = Arc::new(replica);

        let (queue, mut submitted) = mpsc::channel(1);
        let commands = OwnCommands { queue: queue.downgrade() };
        let ticking = tokio::spawn(tick(Arc::clone(&replica), move || room, commands));
        let mut at_ms = [0; 2];
        for at in &mut at_ms {
            let answer = loop {
                replica.due.nudge();
                // It looks around, and sleeps again or submits.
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
    async fn what_is_past_is_forgotten_though_nobody_calls() {
        assert_eq!(ticks_with(DiskPressure::Enough).await, [120_000, 120_100]);
        assert_eq!(ticks_with(DiskPressure::Low).await, [60_000, 60_100]);
    }
}
