//! The most that a request can use, which its budgets hold back from other requests.

use std::collections::BTreeMap;

use super::DATA;
use super::bill::{INPUT, OUTPUT};
use super::estimate::Estimates;
use super::request::{Endpoint, Request, Tokens};
use super::work::{CHARACTERS, Unit};

/// Returns the earmark of a request in `lane`, if it may use more than its load.
pub fn of(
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
            let input = (prompt.measured > 2 * load.input).then_some((INPUT, prompt.measured));
            [input, Some((OUTPUT, prompt.maximum.unwrap_or_else(usual)))]
        }
        None if request.paid_work()?.unit? == Unit::Characters && request.characters > 0 => {
            [Some((CHARACTERS, request.characters)), None]
        }
        None => return None,
    };
    let most = most.into_iter().flatten();
    Some(most.map(|(name, units)| (name.to_owned(), units.min(rules.sample_max))).collect())
}
