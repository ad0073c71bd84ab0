use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use futures::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{KeyId, LaneName, ResourceName};
use ratequeue_test_clock::simulate;

use super::monitor::{Monitor, Round};
use super::queue::{Decisions, Entry, Queue};
use super::*;

const MS: Duration = Duration::from_millis(1);
const REJECTION_TIME: Duration = Duration::from_millis(125);

fn flow(key: u64, resource: u64, lane: u64) -> Flow {
    Flow {
        key: Some(KeyId(key)),
        resource: ResourceName::new(&format!("r{resource}")).ok(),
        lane: LaneName::new(&format!("l{lane}")).unwrap(),
    }
}

/// A queue that has no tokens yet.
fn throttled() -> Queue {
    let mut queue = Queue::default();
    queue.tokens = Some(0);
    queue
}

fn has_started(entry: &mut Entry) -> bool {
    entry.start.take_if(|start| start.try_recv().is_ok());
    entry.start.is_none()
}

fn dispatch(queue: &mut Queue, tokens: u32) {
    queue.tokens = Some(tokens);
    queue.dispatch();
}

#[test]
fn keys_share_the_tokens_equally_and_so_do_their_resources_and_lanes() {
    const TOKENS: u32 = 1_000;
    for seed in 0..20 {
        let (mut rng, mut queue, mut flows) =
            (StdRng::seed_from_u64(seed), throttled(), Vec::new());
        let keys = rng.random_range(1..4_u32);
        for key in 0..keys {
            let resources = rng.random_range(1..4_u32);
            for resource in 0..resources {
                let lanes = rng.random_range(1..5_u32);
                for lane in 0..lanes {
                    let flow = flow(key.into(), resource.into(), lane.into());
                    let cost = rng.random_range(1..=8);
                    let entries: Vec<_> = (0..=TOKENS / cost)
                        .map(|_| queue.enter(&flow, Cost { work: 1, tokens: cost }, Stage::Read))
                        .collect();
                    flows.push((TOKENS / (keys * resources * lanes), cost, entries));
                }
            }
        }
        dispatch(&mut queue, TOKENS);
        for (share, cost, mut entries) in flows {
            let started = entries.iter_mut().map(has_started).take_while(|it| *it).count();
            let spent = u32::try_from(started).unwrap() * cost;
            assert!(spent.abs_diff(share) <= cost + 1, "seed {seed}: {spent} tokens, not {share}");
            assert!(!entries[started..].iter_mut().any(has_started), "seed {seed}: out of order");
        }
    }
}

#[test]
fn the_newest_request_that_has_been_read_goes_first_while_requests_are_shed() {
    let (mut queue, a) = (throttled(), flow(0, 0, 0));
    let stages = [Stage::Unread, Stage::Read, Stage::Read, Stage::Read, Stage::Unread];
    let [mut first, gone, mut old, mut new, mut unread] =
        stages.map(|it| queue.enter(&a, Cost::of(1), it));
    dispatch(&mut queue, 1);
    assert!(has_started(&mut first));
    queue.leave(&a, gone.arrival, 1);
    dispatch(&mut queue, 1);
    assert_eq!([&mut old, &mut new, &mut unread].map(has_started), [false, true, false]);

    dispatch(&mut queue, 2);
    let [mut old, mut new] = [(); 2].map(|()| queue.enter(&a, Cost::of(1), Stage::Read));
    dispatch(&mut queue, 1);
    assert_eq!([&mut old, &mut new, &mut unread].map(has_started), [true, false, true]);
}

#[tokio::test]
async fn the_rejections_of_a_retry_loop_together_get_one_step_for_each_step_of_another_request() {
    simulate!();
    const STEPS: u32 = 20;
    let (control, rejections) = (Arc::<AdmissionControl>::default(), Arc::<AtomicU32>::default());
    control.with_queue(|queue, now| queue.hold(&flow(0, 0, 0), WINDOW, now));
    for _ in 0..16 {
        let (control, rejections) = (Arc::clone(&control), Arc::clone(&rejections));
        tokio::spawn(async move {
            loop {
                control.yield_if_retry_loop(|| flow(0, 0, 0)).await;
                rejections.fetch_add(1, Relaxed);
            }
        });
    }
    for _ in 0..STEPS {
        assert!(control.yield_if_retry_loop(|| flow(0, 0, 1)).now_or_never().is_some());
        tokio::task::yield_now().await;
    }
    let rejections = rejections.load(Relaxed);
    assert!((STEPS / 2..=STEPS + 1).contains(&rejections), "{rejections} rejections");
}

/// An admission control that has no tokens until a test dispatches some.
fn stalled_control() -> Arc<AdmissionControl> {
    let control = Arc::<AdmissionControl>::default();
    control.is_monitored.store(true, Relaxed);
    control.with_queue(|queue, _| queue.tokens = Some(0));
    control
}

#[tokio::test]
async fn a_request_is_rejected_early_only_once_its_flow_is_being_shed() {
    simulate!();
    let control = stalled_control();
    let issue = || control.issue_ticket(flow(0, 0, 0), 1, Stage::Read, || false).unwrap();
    let [mut first, mut second] = [issue(), issue()];
    let answer_by = tokio::time::Instant::now() + REJECTION_TIME;
    assert!(first.wait(answer_by).await.is_err());
    assert!(tokio::time::Instant::now() >= answer_by);
    drop(first);

    let answer_by = tokio::time::Instant::now() + REJECTION_TIME;
    let early = timeout_at(answer_by - REJECTION_TIME / 2, second.wait(answer_by)).await;
    assert!(early.unwrap().is_err());
}

#[tokio::test]
async fn lasting_long_rounds_bring_only_the_rejections_of_a_heavy_flow_forward() {
    simulate!();
    for (rounds, round_ms, others, is_early) in
        [(1, 100, 20, false), (10, 200, 12, false), (10, 200, 20, true)]
    {
        let (control, mut monitor) = (stalled_control(), Monitor::new(Instant::now()));
        control.with_queue(|queue, now| {
            for _ in 0..rounds {
                monitor.apply(queue, Round { time: round_ms * MS, responses: 0, read: 0 }, now);
            }
            (queue.tokens, queue.credit) = (Some(0), 0);
        });
        let issue = || control.issue_ticket(flow(0, 0, 0), 1, Stage::Read, || false).unwrap();
        let (mut ticket, _others) = (issue(), (0..others).map(|_| issue()).collect::<Vec<_>>());
        let began = tokio::time::Instant::now();
        if is_early {
            assert!(
                timeout_at(began + 100 * MS, ticket.wait(began + 375 * MS)).await.unwrap().is_err()
            );
        } else {
            assert!(ticket.wait(began + 375 * MS).await.is_err() && began.elapsed() >= 250 * MS);
        }
    }
}

#[tokio::test]
async fn retries_are_spread_over_the_time_that_the_backlog_of_their_flow_needs() {
    simulate!();
    // The flow has started 20 requests in the last second.
    for (waiting, seconds) in [(10, 1.0), (80, 4.0), (2_000, 10.0)] {
        let control = stalled_control();
        let issue =
            |lane| control.issue_ticket(flow(0, 0, lane), 1, Stage::Read, || false).unwrap();
        let _others: Vec<_> = (1..20 + waiting).map(|_| issue(0)).collect();
        control.with_queue(|queue, now| {
            queue.sweep(now);
            dispatch(queue, 20);
            assert_eq!(queue.backlog(&flow(0, 0, 0)), Duration::ZERO, "the rate is not known yet");
            queue.sweep(now);
        });

        let past = tokio::time::Instant::now();
        let delay = async |lane| {
            let shed = issue(lane).wait(past).await.unwrap_err();
            shed.retry_after.as_secs_f64()
        };
        let mut delays = Vec::new();
        for _ in 0..500 {
            delays.push(delay(0).await);
        }
        delays.sort_by(f64::total_cmp);
        let (first, last) = (delays[0], delays[499]);
        assert!((1.0..2.0).contains(&first), "{waiting} wait: from {first}");
        assert!((0.9 * seconds..=seconds).contains(&last), "{waiting} wait: until {last}");
        assert!(delay(1).await <= 1.0, "another lane has no backlog");
    }
}

#[test]
fn the_releases_of_batches_do_not_pay_for_as_many_new_acquires() {
    let (mut queue, a, now) = (throttled(), flow(0, 0, 0), Instant::now());
    let mut entries: Vec<_> =
        (0..100).map(|_| queue.enter(&a, Cost::of(32), Stage::Read)).collect();
    Monitor::new(now).apply(&mut queue, Round { time: 500 * MS, responses: 800, read: 0 }, now);
    let granted = 32 * entries.iter_mut().map(has_started).filter(|it| *it).count();
    assert!((100..400).contains(&granted), "800 releases are followed by {granted} grants");
}

#[test]
fn only_lone_requests_start_on_credit() {
    let mut queue = throttled();
    let mut first = queue.enter(&flow(0, 0, 0), Cost::of(1), Stage::Read);
    queue.credit = 2;
    let mut later =
        [0, 1, 1, 2, 3].map(|lane| queue.enter(&flow(0, 0, lane), Cost::of(1), Stage::Read));
    assert!(!has_started(&mut first));
    assert_eq!(later.each_mut().map(has_started), [false, true, false, true, false]);
}

#[test]
fn flows_whose_clients_have_gone_take_no_tokens_and_no_memory() {
    let mut queue = throttled();
    for lane in 0..1_000 {
        let entry = queue.enter(&flow(0, 0, lane), Cost::of(1), Stage::Read);
        queue.leave(&flow(0, 0, lane), entry.arrival, 1);
    }
    let mut live = queue.enter(&flow(0, 0, 1_000), Cost::of(1), Stage::Read);
    dispatch(&mut queue, 1);
    assert!(has_started(&mut live));

    let gone = queue.enter(&flow(0, 1, 0), Cost::of(1), Stage::Read);
    queue.leave(&flow(0, 1, 0), gone.arrival, 1);
    queue.leave(&flow(0, 0, 1_000), live.arrival, 1);
    queue.sweep(Instant::now());
    queue.tokens = None;
    assert!(!queue.is_engaged() && !queue.has_waiters() && !queue.lacks_tokens());
}

#[tokio::test]
async fn only_rejections_under_a_backlog_hold_a_flow_to_one_batch() {
    simulate!();
    let slow = Duration::from_millis(200);
    for (batches, rejected, commit_time, is_held) in [
        (16, 256, MS, true),
        (16, 200, MS, true),
        (16, 100, MS, false),
        (1, 256, MS, false),
        (16, 256, slow, false),
    ] {
        let control = Arc::<AdmissionControl>::default();
        let issue =
            |lane| control.issue_ticket(flow(0, 0, lane), 256, Stage::Read, || false).unwrap();
        for ticket in (0..batches).map(|_| issue(0)).collect::<Vec<_>>() {
            assert!(!ticket.must_wait());
            ticket.count(256 - rejected, rejected, || commit_time);
        }

        let (first, mut second, others) = (issue(0), issue(0), [issue(1), issue(1)]);
        assert!(!first.must_wait() && !others.iter().any(Ticket::must_wait));
        assert_eq!(second.must_wait(), is_held, "{batches} batches, {rejected} rejected");
        drop(first);
        assert_eq!(second.wait(tokio::time::Instant::now()).now_or_never(), Some(Ok(())));
    }
}

#[test]
fn grants_end_the_hold_on_a_flow() {
    let (mut queue, a, now) = (Queue::default(), flow(0, 0, 0), Instant::now());
    queue.count(&a, Decisions { accepted: 0, rejected: 256, window: Some(WINDOW) }, now);
    let [first, mut second, mut third] =
        [(); 3].map(|()| queue.enter(&a, Cost::of(256), Stage::Read));
    assert_eq!(queue.heaviest(), Some((a.clone(), 2)));
    queue.count(&a, Decisions { accepted: 256, rejected: 0, window: None }, now);
    queue.leave(&a, first.arrival, WINDOW);
    assert!(has_started(&mut second) && has_started(&mut third));
}

#[test]
fn a_window_widens_only_while_the_node_waits_for_commits() {
    for (responses, commit_ms, is_held) in [(0, 500, false), (0, 5, true), (1, 500, true)] {
        let (mut queue, a, mut now) = (Queue::default(), flow(0, 0, 0), Instant::now());
        let mut monitor = Monitor::new(now);
        queue.hold(&a, WINDOW, now);
        let mut entries: Vec<_> =
            (0..64).map(|_| queue.enter(&a, Cost::of(256), Stage::Read)).collect();
        for ms in 1..=300 {
            now += MS;
            if ms % commit_ms == 0 {
                queue.leave(&a, entries.remove(0).arrival, WINDOW);
            }
            monitor.apply(&mut queue, Round { time: Duration::ZERO, responses, read: 0 }, now);
        }
        let started = entries.iter_mut().map(has_started).filter(|it| *it).count();
        assert_eq!(started, if is_held { 1 } else { 64 }, "{commit_ms} ms for a commit");
    }
}

#[test]
fn a_short_stall_barely_slows_a_quick_node() {
    let (mut queue, now) = (Queue::default(), Instant::now());
    Monitor::new(now).apply(&mut queue, Round { time: 50 * MS, responses: 0, read: 500 }, now);
    assert_eq!(queue.tokens, Some(250));
}

#[test]
fn a_flood_of_other_requests_leaves_acquires_a_share() {
    let (mut queue, a, now) = (throttled(), flow(0, 0, 0), Instant::now());
    let mut entries: Vec<_> =
        (0..1_000).map(|_| queue.enter(&a, Cost::of(1), Stage::Read)).collect();
    Monitor::new(now).apply(&mut queue, Round { time: 500 * MS, responses: 800, read: 0 }, now);
    assert_eq!(entries.iter_mut().map(has_started).filter(|it| *it).count(), 101);
}

/// Plays a surge on one request thread. Half of a call's work comes with its admission, and the other half a
/// commit time later.
#[test]
fn the_tokens_keep_the_thread_busy_and_its_rounds_short_and_end_with_the_surge() {
    for seed in 0..8 {
        let mut rng = StdRng::seed_from_u64(seed);
        let capacity = 50.0 * 20_f64.powf(rng.random());
        let (factor, commit_time) = (rng.random_range(2.0..10.0), MS * rng.random_range(1..200));
        let (began, a) = (Instant::now(), flow(0, 0, 0));
        let (mut queue, mut monitor, mut now) = (throttled(), Monitor::new(began), began);
        let mut waiting = BTreeMap::<Arrival, (Instant, Entry)>::new();
        let mut committing = VecDeque::new();
        let (mut due, mut started, mut served, mut longest) = (0.0, 0, 0, Duration::ZERO);

        while now - began < Duration::from_secs(12) {
            let ready = committing.iter().take_while(|at| **at <= now).count();
            let responses = u32::try_from(committing.drain(..ready).count()).unwrap();
            let work = f64::from(responses + std::mem::take(&mut started)) / 2.0;
            let time = Duration::from_secs_f64(work / capacity);
            let step = time.max(monitor::INTERVAL);
            let is_surge = now - began < Duration::from_secs(10);
            due += capacity * step.as_secs_f64() * if is_surge { factor } else { 0.6 };
            now += step;
            if is_surge {
                (served, longest) = (served + responses, longest.max(time));
            }

            if time >= monitor::ROUND_MAX {
                queue.tokens = queue.tokens.or(Some(0));
            }
            while due >= 1.0 {
                due -= 1.0;
                let entry = queue.enter(&a, Cost::of(1), Stage::Read);
                waiting.insert(entry.arrival, (now, entry));
            }
            monitor.apply(&mut queue, Round { time, responses, read: 0 }, now);
            waiting.retain(|arrival, (since, entry)| {
                let has_started = has_started(entry);
                started += u32::from(has_started);
                committing.extend(has_started.then_some(now + commit_time));
                let stays = !has_started && now - *since < 400 * MS;
                if !stays {
                    queue.leave(&a, *arrival, 1);
                }
                stays
            });
        }
        let case = format!("seed {seed}: {capacity:.0} a second, {commit_time:?} for a commit");
        assert!(f64::from(served) >= 0.8 * 10.0 * capacity, "{case}: served {served} in 10 s");
        assert!(longest <= 400 * MS, "{case}: a round of {longest:?}");
        assert_eq!(queue.tokens, None, "{case}: still throttled");
    }
}
