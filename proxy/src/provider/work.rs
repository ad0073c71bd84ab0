//! The cost of a request beyond its load: the output that it may generate, and paid work that is not
//! counted in tokens.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::DATA;
use super::bill::Units;
use super::estimate::Estimates;
use super::json::select;
use super::request::{Endpoint, Request, Tokens};

const CHARACTERS: &str = "characters";
const SECONDS: &str = "seconds";

/// A kind of paid request whose load does not show its cost, such as speech or a batch.
#[derive(Debug, Deserialize)]
pub(super) struct Work {
    paths: Vec<String>,
    /// A part of the model's name.
    model: Option<String>,
    priced_by: Vec<String>,
    unit: Option<Unit>,
}

/// The dimension in which work is billed, unless its response reports tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Unit {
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

    /// Returns the work of a POST.
    pub fn at(path: &str, model: &str) -> Option<&'static Self> {
        DATA.billing.work.iter().find(|work| {
            work.paths.iter().any(|end| path.ends_with(end))
                && work.model.as_ref().is_none_or(|part| model.contains(part))
        })
    }
}

/// A request to a provider without a format is priced by its load of 1.
fn work_of(request: &Request) -> Option<&'static Work> {
    request.work.filter(|_| request.provider.format().is_some())
}

/// Returns the prices of which a resource with a budget of money needs one.
pub fn priced_by(request: &Request) -> Option<&'static [String]> {
    Some(&work_of(request)?.priced_by)
}

/// Returns the most that a request in `lane` can use, where that may exceed its load.
pub fn earmark(
    request: &Request,
    load: Tokens,
    estimates: &Estimates,
    lane: &str,
) -> Option<BTreeMap<String, u64>> {
    let rules = &DATA.estimate;
    let most = match request.prompt.filter(|_| request.endpoint == Endpoint::Generate) {
        Some(prompt) => {
            let usual = || estimates.usual_output(request, prompt, lane).max(rules.earmark_output);
            // A prompt that is expected in the cache may miss it.
            let input = (prompt.measured > 2 * load.input).then_some(("input", prompt.measured));
            [input, Some(("output", prompt.maximum.unwrap_or_else(usual)))]
        }
        None if work_of(request)?.unit? == Unit::Characters && request.characters > 0 => {
            [Some((CHARACTERS, request.characters)), None]
        }
        None => return None,
    };
    let most = most.into_iter().flatten();
    Some(most.map(|(name, units)| (name.to_owned(), units.min(rules.sample_max))).collect())
}

/// Returns the known and the guessed units of work that has a unit. `seconds` is from its response.
pub(super) fn units(request: &Request, seconds: Option<u64>) -> Option<(Units, Units)> {
    let rules = &DATA.billing.seconds;
    Some(match (work_of(request)?.unit?, seconds) {
        (Unit::Characters, _) => ([(CHARACTERS, request.characters)].into(), Units::new()),
        (Unit::Seconds, Some(seconds)) => ([(SECONDS, seconds)].into(), Units::new()),
        (Unit::Seconds, None) => {
            let guess = request.body_bytes.map(|bytes| bytes.div_ceil(rules.bytes_per_second));
            (Units::new(), [(SECONDS, guess.unwrap_or(rules.default))].into())
        }
    })
}

/// Returns the length of the audio that a transcription reports, rounded up.
pub(super) fn seconds_in(body: &Value) -> Option<u64> {
    let values = DATA.billing.seconds.paths.iter().flat_map(|path| select(body, path));
    let mut lengths = values.filter_map(|it| Duration::try_from_secs_f64(it.as_f64()?).ok());
    let length = lengths.find(|it| *it <= Duration::from_secs(DATA.estimate.sample_max))?;
    Some(length.as_secs() + u64::from(length.subsec_nanos() > 0))
}
