//! The server's log: its filter, its panics, and redaction of API keys.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;

use tracing::Metadata;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use crate::auth::secret;
use crate::exit::{Exit, Failed};
use crate::telemetry::stderr::{self, Kind};

/// The default of `RATEQUEUE_LOG`. openraft is off because it warns about every heartbeat to a node
/// that is down and logs its own shutdown as an error. RateQueue logs group failures itself.
const DEFAULT: &str = "warn,openraft=off,audit=info,ratequeue=info,ratequeue_link=info,ratequeue_raft=info,ratequeue_storage=info";

/// An invalid value of `RATEQUEUE_LOG`.
#[derive(Debug, thiserror::Error)]
enum InvalidFilter {
    #[error(
        "{0} is not a log level. Use error, warn, info, debug, trace, off or TARGET=LEVEL, separated by commas"
    )]
    Level(String),
    #[error(transparent)]
    Filter(#[from] tracing_subscriber::filter::ParseError),
}

/// Starts logging to standard error with the filter in `RATEQUEUE_LOG`.
pub fn install() -> Result<(), Failed> {
    let filter = ratequeue_input::env::var("RATEQUEUE_LOG").unwrap_or_else(|| DEFAULT.to_owned());
    let filter = parse(&filter)
        .map_err(|why| Failed::new(Exit::Usage, format!("RATEQUEUE_LOG is {filter:?}: {why}")))?;
    stderr::start()
        .map_err(|error| Failed::new(Exit::Failed, format!("cannot start threads: {error}")))?;
    std::panic::set_hook(Box::new(log_panic));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(Output)
        .with_ansi(io::stderr().is_terminal())
        .init();
    Ok(())
}

/// Replaces the default panic hook, which would wait for standard error without a limit.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let mut text = format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("\nstack backtrace:\n{backtrace}");
    }
    stderr::print(&secret::redact(&text));
    // The process may abort next.
    stderr::flush();
}

/// Selects the kind of each event's line.
struct Output;

impl MakeWriter<'_> for Output {
    type Writer = Redacted;

    fn make_writer(&self) -> Redacted {
        Redacted(Kind::Event)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Redacted {
        Redacted(if event.name() == stderr::AUDIT_EVENT { Kind::Audit } else { Kind::Event })
    }
}

/// Standard error, with the secrets of API keys removed. Each write is one whole log line.
struct Redacted(Kind);

impl Write for Redacted {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        stderr::write(self.0, secret::redact(&String::from_utf8_lossy(line)).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn parse(text: &str) -> Result<EnvFilter, InvalidFilter> {
    // `EnvFilter` treats a bare word as a target, so a misspelled level would silence the log. Only
    // known targets may stand alone.
    let is_word = |part: &&str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == ':')
    };
    if let Some(word) = text
        .split(',')
        .map(str::trim)
        .filter(is_word)
        .filter(|word| !["ratequeue", "audit", "openraft"].iter().any(|t| word.starts_with(t)))
        .find(|word| word.parse::<LevelFilter>().is_err())
    {
        return Err(InvalidFilter::Level(word.to_owned()));
    }
    Ok(EnvFilter::try_new(text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs itself in a child process, because the hook and the subscriber are global.
    #[test]
    fn a_panic_is_written_unless_standard_error_is_blocked() {
        const ROLE: &str = "LOGGING_TEST_STDERR";
        if let Some(state) = std::env::var_os(ROLE) {
            install().unwrap();
            // A write waits for this lock as it would for a full pipe.
            let _blocked = (state == "blocked").then(|| io::stderr().lock());
            std::thread::spawn(|| panic!("on purpose")).join().unwrap_err();
            std::process::exit(0);
        }
        let test = "server::logging::tests::a_panic_is_written_unless_standard_error_is_blocked";
        for state in ["open", "blocked"] {
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            let output = child.args([test, "--nocapture"]).env(ROLE, state).output().unwrap();
            let text = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{text}");
            assert_eq!(text.contains("on purpose"), state == "open", "{text}");
        }
    }

    #[test]
    fn a_lone_word_must_be_a_level() {
        for good in [
            "",
            "info",
            "WARN",
            "off",
            "ratequeue=debug",
            "ratequeue",
            DEFAULT,
            "warn,[acquire{resource=a}]=debug",
        ] {
            assert!(parse(good).is_ok(), "{good}");
        }

        for (bad, word) in [("inof", "inof"), ("warn,foo", "foo"), ("ratequeue=inof", "")] {
            let error = parse(bad).map(|_| ()).unwrap_err().to_string();
            assert!(error.contains(word), "{bad}: {error}");
        }
    }
}
