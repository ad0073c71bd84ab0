//! Runs a child process that is killed at a chosen system call.
//!
//! The *shim* is `shim.c`, a library that is preloaded into the child. It intercepts the system
//! calls that change files, and is configured by environment variables.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use tempfile::TempDir;

use crate::directory::temp_data_dir;

/// The variable that names the child's data directory. It is set only in a child.
const DIR: &str = "CRASH_DIR";
/// The variables that name the marker files. The child opens them to signal the start and the end
/// of its procedure.
const BEGIN: &str = "CRASH_BEGIN";
const END: &str = "CRASH_END";
/// The variable that names the file in which the shim lists the system calls.
const TRACE: &str = "CRASH_TRACE";
/// The exit code of a child that was killed at its crash point.
const KILLED: i32 = 137;

/// A crash point. System calls that change files are numbered from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// Before the system call with this number.
    Before(usize),
    /// After half of the bytes of the write with this number. Only writes are counted.
    Within(usize),
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Before(call) => write!(f, "before/{call}"),
            Self::Within(call) => write!(f, "within/{call}"),
        }
    }
}

impl FromStr for Point {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let call = |number: &str| number.parse().map_err(|error| format!("{text}: {error}"));
        match text.split_once('/') {
            Some(("before", number)) => Ok(Self::Before(call(number)?)),
            Some(("within", number)) => Ok(Self::Within(call(number)?)),
            _ => Err(format!("invalid crash point {text}: expected before/N or within/N")),
        }
    }
}

/// The result of running a child.
#[derive(Debug)]
pub struct ChildRun {
    /// The system calls that the child started, in order.
    pub calls: Vec<String>,
    /// The lines of its standard output.
    pub reported: Vec<String>,
    /// True if it was killed at its crash point, and false if it ran to completion.
    pub killed: bool,
}

impl ChildRun {
    /// Returns the output lines that start with `word`, without that prefix.
    pub fn reported(&self, word: &str) -> impl Iterator<Item = &str> {
        self.reported.iter().filter_map(move |line| line.strip_prefix(word)?.strip_prefix(' '))
    }
}

/// The preloaded library that kills the child.
pub struct Shim {
    dir: TempDir,
    library: PathBuf,
}

impl Shim {
    /// Compiles the library, and creates the marker files.
    pub fn build() -> Self {
        let dir = temp_data_dir();
        let library = dir.path().join("shim.so");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/crash_points/shim.c");
        let built = Command::new("cc")
            .args(["-O1", "-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(source)
            .args(["-ldl", "-lpthread"])
            .status();
        assert!(built.is_ok_and(|status| status.success()), "a C compiler is needed: cc");

        for mark in ["begin", "end"] {
            std::fs::write(dir.path().join(mark), "").unwrap();
        }
        Self { dir, library }
    }

    /// Runs `test` of this binary on `dir` in a child process, until it reaches `point` or
    /// completes.
    pub fn run(&self, test: &str, dir: &Path, point: Option<Point>) -> ChildRun {
        let (at, trace) = (|name: &str| self.dir.path().join(name), self.dir.path().join("trace"));
        let _ = std::fs::remove_file(&trace);
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", test, "--nocapture", "--test-threads=1"])
            .env("LD_PRELOAD", &self.library)
            .env(DIR, dir)
            .env(BEGIN, at("begin"))
            .env(END, at("end"))
            .env(TRACE, &trace);
        match point {
            None => &mut command,
            Some(Point::Before(call)) => command.env("CRASH_BEFORE", call.to_string()),
            Some(Point::Within(call)) => command.env("CRASH_WITHIN", call.to_string()),
        };

        let output = command.output().unwrap();
        let lines = |bytes: &[u8]| -> Vec<String> {
            String::from_utf8_lossy(bytes).lines().map(str::to_owned).collect()
        };
        let killed = output.status.code() == Some(KILLED);
        assert!(
            output.status.success() || (killed && point.is_some()),
            "the child failed: {}\n{}\n{}",
            output.status,
            lines(&output.stdout).join("\n"),
            lines(&output.stderr).join("\n")
        );
        let calls = lines(&std::fs::read(&trace).unwrap_or_default());
        ChildRun { calls, reported: lines(&output.stdout), killed }
    }
}

/// Returns the data directory in a child process, and `None` in the parent.
pub fn child_dir() -> Option<PathBuf> {
    std::env::var_os(DIR).map(PathBuf::from)
}

/// Marks the start of the procedure. Steps are counted from here.
pub fn begin() {
    std::fs::File::open(std::env::var_os(BEGIN).unwrap()).unwrap();
}

/// Marks the end of the procedure, and exits the child without any cleanup.
pub fn end() -> ! {
    std::fs::File::open(std::env::var_os(END).unwrap()).unwrap();
    std::process::exit(0)
}

/// Prints a line for the parent. The line has been flushed when this returns.
pub fn report(line: &str) {
    println!("\n{line}");
}
