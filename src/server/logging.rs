//! The server's log: its filter, and redaction of API keys.

use std::io::{self, IsTerminal, Write};

use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

use crate::auth::secret;
use crate::exit::{Exit, Failed};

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
    let ansi = io::stderr().is_terminal();
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| Redacted)
        .with_ansi(ansi)
        .init();
    Ok(())
}

/// Standard error, with the secrets of API keys removed. Each write is one whole log line.
struct Redacted;

impl Write for Redacted {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(secret::redact(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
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
