//! Crashes a procedure at each of its steps in turn. A step is a system call that changes a file.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Instant;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use crate::common::copy;
use crate::directory::temp_data_dir;
use crate::shim::{ChildRun, Point, Shim};

/// Each of the first `FIRST_STEPS` steps is a crash point. Of the later steps, `SAMPLE` are
/// chosen at random.
const FIRST_STEPS: usize = 200;
const SAMPLE: usize = 20;
const SEED: u64 = 1;

/// A procedure to crash: a test of this binary, run in a child process on a copy of `prepared`.
pub struct Procedure<'a> {
    pub test: &'a str,
    pub prepared: &'a Path,
    /// The system calls that the procedure must make. They prove that it did the intended work.
    pub calls: &'a [&'a str],
}

impl Procedure<'_> {
    /// Runs the procedure once without a crash, and then once for each crash point. After every
    /// run, `check` verifies the resulting directory.
    pub fn crash_at_every_point(&self, mut check: impl FnMut(TempDir, &ChildRun)) {
        let (shim, started) = (Shim::build(), Instant::now());
        let baseline = self.run(&shim, None, &mut check);
        for call in self.calls {
            assert!(
                baseline.calls.iter().any(|name| name == call),
                "the procedure never called {call}: {baseline:?}"
            );
        }

        // This variable selects a single crash point, to reproduce a failure.
        let only = std::env::var("RATEQUEUE_CRASH_POINT").ok();
        let only = only.map(|text| text.parse::<Point>().unwrap());
        let points = only.map_or_else(|| points(&baseline.calls), |only| vec![only]);
        let mut killed = 0;
        for point in &points {
            killed += usize::from(self.run(&shim, Some(*point), &mut check).killed);
        }

        let (steps, within) = (
            baseline.calls.len(),
            points.iter().filter(|point| matches!(point, Point::Within(_))).count(),
        );
        println!(
            "{}: {steps} steps; {killed} crashes, {within} of them within a write; {:.1} s",
            self.test,
            started.elapsed().as_secs_f64()
        );
        // Thread scheduling varies, so a run may have a few steps fewer than the first run.
        // At least 90% of the crash points must be reached.
        assert!(
            killed * 10 >= points.len() * 9,
            "only {killed} of {} crash points were reached",
            points.len()
        );
    }

    /// Runs one child on a copy of the prepared directory, and checks the result.
    fn run(
        &self,
        shim: &Shim,
        point: Option<Point>,
        check: &mut impl FnMut(TempDir, &ChildRun),
    ) -> ChildRun {
        let dir = temp_data_dir();
        copy(self.prepared, dir.path());
        let child = shim.run(self.test, dir.path(), point);
        let checked = catch_unwind(AssertUnwindSafe(|| check(dir, &child)));

        let Self { test, .. } = self;
        let (location, env_prefix) = point.map_or_else(
            || ("the end".to_owned(), String::new()),
            |point| (point.to_string(), format!("RATEQUEUE_CRASH_POINT={point} ")),
        );
        let last = &child.calls[child.calls.len().saturating_sub(5)..];
        assert!(
            checked.is_ok(),
            "{test}, {location}, after {last:?}. To reproduce: {env_prefix}cargo test -p ratequeue-raft --test crash_points -- --exact {test}"
        );
        child
    }
}

/// Returns the crash points: before each system call, and halfway through each write.
fn points(calls: &[String]) -> Vec<Point> {
    let writes = calls.iter().filter(|call| *call == "write").count();
    let before = sample((1..=calls.len()).collect()).into_iter().map(Point::Before);
    before.chain(sample((1..=writes).collect()).into_iter().map(Point::Within)).collect()
}

/// Keeps the first `FIRST_STEPS` step numbers, and a random `SAMPLE` of the rest.
fn sample(mut calls: Vec<usize>) -> Vec<usize> {
    let mut random = StdRng::seed_from_u64(SEED);
    while calls.len() > FIRST_STEPS + SAMPLE {
        calls.remove(random.random_range(FIRST_STEPS..calls.len()));
    }
    calls
}
