use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{KeyId, LaneName, RequestId, ResourceName};

use super::queue::{Decisions, Entry, Queue};
use super::throttle::Throttle;
use super::watch::{Probe, Watch};
use super::*;

const MS: Duration = Duration::from_millis(1);
const NEW: Attempt<'_> = Attempt { request: None, has_token: false };

fn flow(key: u64, resource: u64, lane: u64) -> Flow {
    Flow::Acquires {
        key: Some(KeyId(key)),
        resource: ResourceName::new(&format!("r{resource}")).unwrap(),
        lane: LaneName::new(&format!("l{lane}")).unwrap(),
    }
}

/// A queue that gives out 1,000 tokens a second, and has none to lend yet.
fn throttled(now: Instant) -> Queue {
    let mut queue = Queue::default();
    queue.throttle = Some(Throttle::new(1_000.1, now));
    queue
}

fn has_started(entry: &mut Entry) -> bool {
    entry.start.take_if(|start| start.try_recv().is_ok());
    entry.start.is_none()
}

fn deal_for(queue: &mut Queue, now: &mut Instant, ms: u32) {
    for _ in 0..ms {
        *now += MS;
        queue.deal(*now);
    }
}

#[test]
fn keys_share_the_turns_equally_and_so_do_their_resources_and_lanes() {
    const TOKENS: u32 = 1_000;
    for seed in 0..20 {
        let (mut rng, mut now) = (StdRng::seed_from_u64(seed), Instant::now());
        let (mut queue, mut flows) = (throttled(now), Vec::new());
        let keys = rng.random_range(1..4_u32);
        for key in 0..keys {
            let resources = rng.random_range(1..4_u32);
            for resource in 0..resources {
                let lanes = rng.random_range(1..5_u32);
                for lane in 0..lanes {
                    let flow = flow(key.into(), resource.into(), lane.into());
                    let cost = rng.random_range(1..=8);
                    let entries: Vec<_> =
                        (0..=TOKENS / cost).map(|_| queue.enter(&flow, cost, NEW, now)).collect();
                    flows.push((TOKENS / (keys * resources * lanes), cost, entries));
                }
            }
        }
        deal_for(&mut queue, &mut now, TOKENS);
        for (share, cost, mut entries) in flows {
            let started = entries.iter_mut().map(has_started).take_while(|it| *it).count();
            let spent = u32::try_from(started).unwrap() * cost;
            assert!(spent.abs_diff(share) <= cost + 1, "seed {seed}: {spent} tokens, not {share}");
            assert!(!entries[started..].iter_mut().any(has_started), "seed {seed}: out of order");
        }
    }
}

#[test]
fn lone_requests_start_at_once_but_take_only_a_share_of_the_turns() {
    let mut now = Instant::now();
    let mut queue = throttled(now);
    let mut heavy: Vec<_> = (0..1_000).map(|_| queue.enter(&flow(0, 0, 0), 1, NEW, now)).collect();
    deal_for(&mut queue, &mut now, 5);
    assert!(has_started(&mut queue.enter(&flow(1, 0, 0), 1, NEW, now)));

    for lane in 1..2_000 {
        queue.enter(&flow(1, 0, lane), 1, NEW, now);
        deal_for(&mut queue, &mut now, u32::from(lane % 2 == 0));
    }
    let started = heavy.iter_mut().map(has_started).filter(|it| *it).count();
    assert!((370..=500).contains(&started), "{started} of 1,000 turns");
}

#[test]
fn the_newest_request_goes_first_while_clients_give_up() {
    let mut now = Instant::now();
    let (mut queue, a) = (throttled(now), flow(0, 0, 0));
    let [gone, mut old, mut new] = [(); 3].map(|()| queue.enter(&a, 1, NEW, now));
    queue.leave(&a, gone.arrival, 1, now);
    deal_for(&mut queue, &mut now, 1);
    assert_eq!([&mut old, &mut new].map(has_started), [false, true]);

    deal_for(&mut queue, &mut now, 1);
    assert!(has_started(&mut old));
    let [mut old, mut new] = [(); 2].map(|()| queue.enter(&a, 1, NEW, now));
    deal_for(&mut queue, &mut now, 1);
    assert_eq!([&mut old, &mut new].map(has_started), [true, false]);
}

#[test]
fn a_request_that_comes_back_is_as_old_as_its_first_attempt() {
    let mut now = Instant::now();
    let (mut queue, a, request) = (throttled(now), flow(0, 0, 0), RequestId::new("a").unwrap());
    let attempt = Attempt { request: Some(&request), has_token: false };
    let (gone, mut new) = (queue.enter(&a, 1, attempt, now), queue.enter(&a, 1, NEW, now));
    queue.leave(&a, gone.arrival, 1, now);
    let mut again = queue.enter(&a, 1, attempt, now);
    deal_for(&mut queue, &mut now, 1);
    assert_eq!([&mut new, &mut again].map(has_started), [true, false]);
    deal_for(&mut queue, &mut now, 1);
    assert!(has_started(&mut again));
}

#[test]
fn flows_whose_clients_have_gone_take_no_turns_and_no_memory() {
    let mut now = Instant::now();
    let mut queue = throttled(now);
    for lane in 0..1_000 {
        let entry = queue.enter(&flow(0, 0, lane), 1, NEW, now);
        queue.leave(&flow(0, 0, lane), entry.arrival, 1, now);
    }
    now += Duration::from_secs(2);
    queue.throttle = throttled(now).throttle;
    let mut live = queue.enter(&flow(0, 0, 1_000), 1, NEW, now);
    deal_for(&mut queue, &mut now, 1);
    assert!(has_started(&mut live));

    let gone = queue.enter(&flow(0, 1, 0), 1, NEW, now);
    queue.leave(&flow(0, 1, 0), gone.arrival, 1, now);
    queue.leave(&flow(0, 0, 1_000), live.arrival, 1, now);
    queue.sweep(now);
    queue.throttle = None;
    assert!(!queue.is_engaged() && !queue.has_waiters() && !queue.lacks_tokens());
}

#[tokio::test]
async fn only_rejections_under_a_backlog_hold_a_flow_to_one_batch() {
    let slow = Duration::from_millis(200);
    for (batches, rejected, commit_time, is_held) in [
        (16, 256, MS, true),
        (16, 200, MS, true),
        (16, 100, MS, false),
        (1, 256, MS, false),
        (16, 256, slow, false),
    ] {
        let turns = Arc::<Turns>::default();
        let ask = |lane| turns.ask(flow(0, 0, lane), 256, NEW);
        for turn in (0..batches).map(|_| ask(0)).collect::<Vec<_>>() {
            assert!(!turn.must_wait());
            turn.count(256 - rejected, rejected, || commit_time);
        }

        let (first, mut second, others) = (ask(0), ask(0), [ask(1), ask(1)]);
        assert!(!first.must_wait() && !others.iter().any(Turn::must_wait));
        assert_eq!(second.must_wait(), is_held, "{batches} batches, {rejected} rejected");
        drop(first);
        assert_eq!(second.wait(Duration::ZERO).now_or_never(), Some(true));
    }
}

#[tokio::test]
async fn the_batches_of_a_retry_loop_together_get_one_slice_for_each_step_of_another_request() {
    const STEPS: usize = 20;
    let (turns, slices) = (Arc::<Turns>::default(), Arc::<AtomicU32>::default());
    turns.with_queue(|queue, now| queue.hold(&flow(0, 0, 0), WINDOW, now));
    for _ in 0..16 {
        let (turns, slices) = (Arc::clone(&turns), Arc::clone(&slices));
        tokio::spawn(async move {
            while turns.give_way(|| Some(flow(0, 0, 0))).await {
                slices.fetch_add(1, Relaxed);
            }
        });
    }
    for done in 1..=STEPS * SLICE_ITEMS {
        turns.yield_between_slices(done, || Some(flow(0, 0, 1))).await;
    }
    let slices = usize::try_from(slices.load(Relaxed)).unwrap();
    assert!((STEPS / 2..=STEPS + 1).contains(&slices), "{slices} slices");
}

#[tokio::test]
async fn a_batch_that_needs_no_turn_never_yields() {
    let turns = Arc::<Turns>::default();
    turns.with_queue(|queue, now| queue.hold(&flow(0, 0, 0), WINDOW, now));
    assert!(turns.yield_between_slices(SLICE_ITEMS, || None).now_or_never().is_some());
    let new = || Some(flow(0, 0, 1));
    assert!(turns.yield_between_slices(SLICE_ITEMS, new).now_or_never().is_none());
}

#[test]
fn grants_end_the_hold_on_a_flow() {
    let (mut queue, a, now) = (Queue::default(), flow(0, 0, 0), Instant::now());
    queue.count(&a, Decisions { accepted: 0, rejected: 256, window: Some(WINDOW) }, now);
    let [first, mut second, mut third] = [(); 3].map(|()| queue.enter(&a, WINDOW, NEW, now));
    assert_eq!(queue.heaviest(), Some((a.clone(), 2)));
    queue.count(&a, Decisions { accepted: 256, rejected: 0, window: None }, now);
    queue.leave(&a, first.arrival, WINDOW, now);
    assert!(has_started(&mut second) && has_started(&mut third));
}

#[test]
fn a_window_widens_only_while_the_node_waits_for_commits() {
    for (events, commit_ms, is_held) in [(0, 500, false), (0, 5, true), (1, 500, true)] {
        let (mut queue, a, mut now) = (Queue::default(), flow(0, 0, 0), Instant::now());
        let mut watch = Watch::new(now);
        queue.hold(&a, WINDOW, now);
        let mut entries: Vec<_> = (0..64).map(|_| queue.enter(&a, WINDOW, NEW, now)).collect();
        for ms in 1..=300 {
            now += MS;
            if ms % commit_ms == 0 {
                queue.leave(&a, entries.remove(0).arrival, WINDOW, now);
            }
            watch.apply(&mut queue, Probe { time: Duration::ZERO, events, arrived: 0 }, now);
        }
        let started = entries.iter_mut().map(has_started).filter(|it| *it).count();
        assert_eq!(started, if is_held { 1 } else { 64 }, "{commit_ms} ms for a commit");
    }
}

#[test]
fn a_stall_or_little_traffic_is_no_backlog() {
    let probe = |ms, events| Probe { time: MS * ms, events, arrived: events / 2 };
    let is_throttled = |probes: &[Probe]| {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        let mut watch = Watch::new(now);
        probes.iter().cycle().take(100).any(|probe| {
            now += probe.time;
            watch.apply(&mut queue, *probe, now);
            queue.throttle.is_some()
        })
    };
    assert!(!is_throttled(&[probe(5_000, 10_000), probe(1, 10)]), "stalls");
    assert!(!is_throttled(&[probe(400, 2)]), "starved");
    assert!(!is_throttled(&[probe(20, 1_000)]), "busy");
    assert!(!is_throttled(&[probe(60, 8), probe(60, 8), probe(60, 8), probe(1, 0)]), "slow");
    assert!(is_throttled(&[probe(60, 8)]));
}

/// Plays a surge on one request thread, whose work begins a commit time after each turn.
#[test]
fn the_throttle_finds_the_capacity_and_ends_with_the_surge() {
    for seed in 0..8 {
        let mut rng = StdRng::seed_from_u64(seed);
        let capacity = 50.0 * 20_f64.powf(rng.random());
        let (factor, commit_time) = (rng.random_range(2.0..4.0), MS * rng.random_range(1..200));
        let (began, a) = (Instant::now(), flow(0, 0, 0));
        let (mut queue, mut watch, mut now) = (Queue::default(), Watch::new(began), began);
        let mut waiting = BTreeMap::<Arrival, (Instant, Entry)>::new();
        let mut committing = std::collections::VecDeque::new();
        let (mut due, mut served, mut longest) = (0.0, 0, Duration::ZERO);

        while now - began < Duration::from_secs(16) {
            let ready = committing.iter().take_while(|at| **at <= now).count();
            let ready = u32::try_from(committing.drain(..ready).count()).unwrap();
            let time = Duration::from_secs_f64(f64::from(ready) / capacity);
            let interval = queue.throttle.map_or(MS, |throttle| throttle.token_interval());
            let step = time.max(interval.clamp(2 * MS, 25 * MS));
            let seconds = (now - began).as_secs();
            due += capacity * step.as_secs_f64() * if seconds < 10 { factor } else { 0.6 };
            now += step;
            if (4..10).contains(&seconds) {
                (served, longest) = (served + ready, longest.max(time));
            }

            let mut arrived = 0;
            while due >= 1.0 {
                (due, arrived) = (due - 1.0, arrived + 1);
                let entry = queue.enter(&a, 1, NEW, now);
                waiting.insert(entry.arrival, (now, entry));
            }
            watch.apply(&mut queue, Probe { time, events: 2 * ready, arrived }, now);
            waiting.retain(|arrival, (since, entry)| {
                let has_started = has_started(entry);
                committing.extend(has_started.then_some(now + commit_time));
                let stays = !has_started && now - *since < 500 * MS;
                if !stays {
                    queue.leave(&a, *arrival, 1, now);
                }
                stays
            });
        }
        let case = format!("seed {seed}: {capacity:.0} a second, {commit_time:?} for a commit");
        assert!(f64::from(served) >= 0.7 * 6.0 * capacity, "{case}: served {served} in 6 s");
        assert!(longest <= 1_000 * MS, "{case}: a backlog of {longest:?}");
        assert!(!queue.is_engaged(), "{case}: still throttled");
    }
}
