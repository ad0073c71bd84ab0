//! Describes the usage that a change would discard.

use ratequeue_input::money;
use ratequeue_limiter::{Cost, Loss, Lost, SPEND};

/// Maximum number of limits and ceilings in the description.
const LISTED_MAX: usize = 16;

/// The `detail` of the error `usage-would-be-lost`.
pub fn describe(loss: &Loss) -> String {
    let Loss { resource, usage, is_paused, others } = loss;
    let more = usage.len().checked_sub(LISTED_MAX).filter(|more| *more > 0);
    let listed = usage.iter().take(LISTED_MAX).map(amount);
    let usage: Vec<_> = listed.chain(more.map(|more| format!("and {more} more"))).collect();
    let usage = (!usage.is_empty()).then(|| format!("the usage ({})", usage.join(", ")));
    let lost: Vec<_> = usage.into_iter().chain(is_paused.then(|| "the pause".to_owned())).collect();
    let others = match others {
        0 => String::new(),
        1 => ", and that of 1 more name".to_owned(),
        count => format!(", and that of {count} more names"),
    };
    format!(
        "The change would discard {} of {resource}{others}. To do that, add discard_usage=true, or --discard-usage on the command \
         line.",
        lost.join(" and ")
    )
}

fn amount(Lost { limit, lanes, cost, units }: &Lost) -> String {
    let is_money = matches!(cost, Cost::Dimension(name) if name.as_str() == SPEND);
    let units = if is_money { money::show(*units) } else { units.to_string() };
    match lanes {
        None => format!("{limit}={units}"),
        Some(lane) if lane.prefix().is_none() => format!("lanes.{lane}.max.{limit}={units}"),
        Some(lanes) => format!("lanes.{lanes}.max.{limit}, up to {units}"),
    }
}
