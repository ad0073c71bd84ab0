//! A provider that is down for five minutes, under chats without a timeout and a batch with one.

use ratequeue_limiter::{
    Command, Feedback, FeedbackSpec, LEVEL_EDITS, LEVEL_MAX, LeaseId, Load, Priority,
    ProviderQuota, Release, ResourceSpec, WorkOutcome,
};

use super::harness::agenda::{Agenda, Grant, Next};
use super::harness::dice::Dice;
use super::harness::group::{Group, limit_name, preset, resource};

const DOWN: std::ops::Range<f64> = 100.0..400.0;
const END: f64 = 1_000.0;
const ATTEMPTS: u32 = 3;
const OPEN: [f64; 2] = [f64::INFINITY; 2];
const QUOTAS: [f64; 2] = [1_000.0, 1_000_000.0];

/// The provider's response while it is down.
#[derive(Debug, Clone, Copy)]
struct Overload {
    outcome: WorkOutcome,
    retry_after_ms: Option<u64>,
    shows_free_quota: bool,
    seconds: f64,
}

const PLAIN_529: Overload = Overload {
    outcome: WorkOutcome::Throttled,
    retry_after_ms: None,
    shows_free_quota: false,
    seconds: 0.2,
};
const OVERLOADS: [Overload; 6] = [
    PLAIN_529,
    Overload { retry_after_ms: Some(1_000), ..PLAIN_529 },
    Overload { retry_after_ms: Some(30_000), ..PLAIN_529 },
    Overload { shows_free_quota: true, ..PLAIN_529 },
    Overload { outcome: WorkOutcome::Failed, ..PLAIN_529 },
    Overload { outcome: WorkOutcome::Failed, seconds: 0.6, ..PLAIN_529 },
];

#[derive(Debug, Clone, Copy)]
struct Job {
    at: f64,
    is_chat: bool,
    attempts: u32,
    waited: f64,
}

enum Step {
    Acquire(Job),
    Respond(LeaseId, Job, bool),
}

#[derive(Default)]
struct History {
    /// Each job that has ended, and whether it succeeded.
    jobs: Vec<(Job, bool)>,
    had_outage: bool,
}

impl History {
    /// The waits of the chats that arrived while the provider was down, shortest first.
    fn chat_waits(&self) -> Vec<f64> {
        let chats = self.jobs.iter().filter(|(job, _)| job.is_chat && DOWN.contains(&job.at));
        let mut waits: Vec<_> = chats.map(|(job, _)| job.waited).collect();
        waits.sort_by(f64::total_cmp);
        waits
    }

    fn batch_successes(&self) -> usize {
        self.jobs.iter().filter(|(job, is_ok)| !job.is_chat && *is_ok).count()
    }

    /// The requests of the batch that the provider has rejected.
    fn batch_rejections(&self) -> u32 {
        let batch = self.jobs.iter().filter(|(job, _)| !job.is_chat);
        batch.map(|(job, is_ok)| job.attempts - u32::from(*is_ok)).sum()
    }
}

/// Jobs that arrive at even intervals.
fn jobs(from: f64, count: u32, every: f64, is_chat: bool) -> Vec<Job> {
    let job = |nth| Job { at: from + f64::from(nth) * every, is_chat, attempts: 0, waited: 0.0 };
    (0..count).map(job).collect()
}

fn feedback(overload: Overload, is_ok: bool) -> Feedback {
    let mut feedback = Feedback {
        outcome: Some(if is_ok { WorkOutcome::Ok } else { overload.outcome }),
        retry_after_ms: overload.retry_after_ms.filter(|_| !is_ok),
        overloaded: !is_ok,
        ..Feedback::default()
    };
    if overload.shows_free_quota {
        let quota = ProviderQuota { limit: Some(1_000), reset_ms: None };
        feedback.observed.insert(limit_name("rpm"), 990);
        feedback.quotas.insert(limit_name("rpm"), quota);
    }
    feedback
}

/// Runs some jobs. A success takes 20 s, and `is_down` decides on a request by its time.
fn run(
    group: Group,
    overload: Overload,
    jobs: &[Job],
    mut is_down: impl FnMut(f64) -> bool,
) -> History {
    let (mut agenda, mut history) = (Agenda::<Step, Job>::new(group), History::default());
    jobs.iter().for_each(|job| agenda.schedule(job.at, Step::Acquire(*job)));
    while agenda.seconds() < END && history.jobs.len() < jobs.len() {
        let grants = match agenda.advance() {
            Next::Grants(grants) => grants,
            Next::Step(Step::Acquire(job)) => {
                agenda.group.tries_in_outage = job.is_chat;
                let acquire =
                    agenda.group.waiting_acquire("", Priority::DEFAULT, Load::Scalar(100));
                agenda.apply(acquire, Some(Job { attempts: job.attempts + 1, ..job }))
            }
            Next::Step(Step::Respond(lease, job, is_ok)) => {
                if is_ok || job.attempts == ATTEMPTS {
                    history.jobs.push((job, is_ok));
                } else {
                    let asked = overload.retry_after_ms.map(|ms| ms as f64 / 1e3);
                    let delay = asked.unwrap_or(0.5 * f64::from(job.attempts));
                    agenda.schedule(agenda.seconds() + delay, Step::Acquire(job));
                }
                let used = (!is_ok).then_some(Load::Scalar(0));
                let feedback = feedback(overload, is_ok);
                agenda.apply(
                    Command::Release(Release { feedback, ..Release::new(lease, used) }),
                    None,
                )
            }
        };
        for Grant { lease, job, waited } in grants {
            let (now, job) = (agenda.seconds(), Job { waited: job.waited + waited, ..job });
            let is_ok = !is_down(now);
            let seconds = if is_ok { 20.0 } else { overload.seconds };
            agenda.schedule(now + seconds, Step::Respond(lease, job, is_ok));
        }
        let usage = agenda.group.state.usage(&resource(), agenda.group.now).unwrap();
        history.had_outage |= usage.outage_ms.is_some();
    }
    agenda.group.check();
    history
}

fn resources() -> [ResourceSpec; 3] {
    let fixed = ResourceSpec { feedback: FeedbackSpec::default(), ..preset(QUOTAS) };
    [preset(OPEN), preset(QUOTAS), fixed]
}

#[test]
fn chats_reach_a_provider_that_is_down_within_seconds() {
    let chats = jobs(DOWN.start + 0.1, 30, 1.0, true);
    let workloads = [
        ("alone", chats.clone()),
        ("all at once", jobs(DOWN.start, 30, 0.0, true)),
        ("after healthy traffic", [jobs(0.0, 100, 1.0, true), chats.clone()].concat()),
        ("beside a batch", [jobs(DOWN.start, 200, 0.0, false), chats.clone()].concat()),
        ("after a batch", [jobs(DOWN.start, 200, 0.0, false), jobs(250.0, 30, 1.0, true)].concat()),
        ("after silence", [chats.clone(), jobs(300.0, 30, 1.0, true)].concat()),
        ("near the recovery", [chats.clone(), jobs(380.0, 30, 1.0, true)].concat()),
        ("one in 20 s", jobs(DOWN.start, 10, 20.0, true)),
    ];
    let mut misses = Vec::new();
    for (nth, spec) in resources().iter().enumerate() {
        for overload in OVERLOADS {
            for (name, jobs) in &workloads {
                let group = Group::with(spec, LEVEL_MAX);
                let waits = run(group, overload, jobs, |at| DOWN.contains(&at)).chat_waits();
                let count = jobs.iter().filter(|it| it.is_chat && DOWN.contains(&it.at)).count();
                let in_time = waits.iter().filter(|wait| **wait <= 3.0).count();
                let line = format!("{name}, resource {nth}, {overload:?}: {in_time} of {count}");
                println!("{line}, longest {:.1?} s", waits.last());
                misses.extend((in_time * 100 < count * 95).then_some(line));
            }
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
}

#[test]
fn a_batch_with_timeouts_finishes_as_many_jobs_as_without_the_rule() {
    let batch = jobs(DOWN.start - 5.0, 400, 0.05, false);
    let with_chats = [batch.clone(), jobs(DOWN.start, 400, 1.0, true)].concat();
    let mut misses = Vec::new();
    for (nth, spec) in resources().iter().enumerate() {
        for overload in OVERLOADS {
            let counts = |level, jobs: &[Job]| {
                let group = Group::with(spec, level);
                let history = run(group, overload, jobs, |at| DOWN.contains(&at));
                (history.batch_successes(), history.batch_rejections())
            };
            let before = counts(LEVEL_EDITS - 1, &batch);
            let (alone, beside) = (counts(LEVEL_MAX, &batch), counts(LEVEL_MAX, &with_chats));
            let line = format!("resource {nth}, {overload:?}: {before:?}, {alone:?}, {beside:?}");
            println!("{line}");
            // Chats shift the batch's timing. Once all jobs are at their last attempt, each further
            // rejection fails one, so 2 % more rejections can cost a tenth of the successes.
            let is_harmed = beside.0 * 100 < before.0 * 98 && beside.1 * 100 > before.1 * 103;
            misses.extend((alone.0 < before.0 || is_harmed).then_some(line));
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
}

#[test]
fn scattered_overloads_are_no_outage() {
    for (seed, every) in (0..12).zip([0.0, 0.2, 1.0].into_iter().cycle()) {
        let (mut dice, group) = (Dice::new(seed), Group::with(&preset(QUOTAS), LEVEL_MAX));
        let is_down = |_| dice.uniform(0.0..1.0) < 0.25;
        let history = run(group, PLAIN_529, &jobs(0.0, 200, every, true), is_down);
        assert!(!history.had_outage, "seed {seed}");
        assert_eq!(history.jobs.len(), 200, "seed {seed}");
    }
}
