//! Paid work that is not counted in tokens.

use std::sync::LazyLock;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::DATA;
use super::bill::Units;
use super::json::select;

pub(super) const CHARACTERS: &str = "characters";
const SECONDS: &str = "seconds";

/// A kind of paid request whose load does not show its cost, such as speech or a batch.
#[derive(Debug, Deserialize)]
pub(super) struct Work {
    paths: Vec<String>,
    /// A part of the model's name.
    model: Option<String>,
    pub priced_by: Vec<String>,
    pub unit: Option<Unit>,
}

/// The dimension in which work is billed, unless its response reports tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Unit {
    Characters,
    Seconds,
}

#[derive(Debug, Deserialize)]
pub(super) struct SecondsRules {
    pub paths: Vec<String>,
    bytes_per_second: u64,
    default: u64,
}

impl Work {
    /// A background response without a maximum, which no price covers.
    pub const UNBOUNDED: &Self =
        &Self { paths: Vec::new(), model: None, priced_by: Vec::new(), unit: None };

    /// Work that continues after its response, such as the run of an assistant.
    pub fn started() -> &'static Self {
        static STARTED: LazyLock<Work> = LazyLock::new(|| Work {
            paths: Vec::new(),
            model: None,
            priced_by: vec!["one".to_owned()],
            unit: None,
        });
        &STARTED
    }

    /// Returns the work of a POST.
    pub fn at(path: &str, model: &str) -> Option<&'static Self> {
        DATA.billing.work.iter().find(|work| {
            work.paths.iter().any(|end| path.ends_with(end))
                && work.model.as_ref().is_none_or(|part| model.contains(part))
        })
    }

    /// Returns the known and the guessed units, if the work has a unit. `characters` and `body_bytes`
    /// are from the request, and `seconds` from its response.
    pub fn units(
        &self,
        characters: u64,
        body_bytes: Option<u64>,
        seconds: Option<u64>,
    ) -> Option<(Units, Units)> {
        let rules = &DATA.billing.seconds;
        Some(match (self.unit?, seconds) {
            (Unit::Characters, _) => ([(CHARACTERS, characters)].into(), Units::new()),
            (Unit::Seconds, Some(seconds)) => ([(SECONDS, seconds)].into(), Units::new()),
            (Unit::Seconds, None) => {
                let guess = body_bytes.map(|bytes| bytes.div_ceil(rules.bytes_per_second));
                (Units::new(), [(SECONDS, guess.unwrap_or(rules.default))].into())
            }
        })
    }
}

/// Returns the length of the audio that a transcription reports, rounded up.
pub(super) fn seconds_in(body: &Value) -> Option<u64> {
    let values = DATA.billing.seconds.paths.iter().flat_map(|path| select(body, path));
    let mut lengths = values.filter_map(|it| Duration::try_from_secs_f64(it.as_f64()?).ok());
    let length = lengths.find(|it| *it <= Duration::from_secs(DATA.estimate.sample_max))?;
    Some(length.as_secs() + u64::from(length.subsec_nanos() > 0))
}
