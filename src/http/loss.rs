//! Describes the usage that a change would discard.

use ratequeue_input::money;
use ratequeue_limiter::{Cost, LimitName, Loss, SPEND};

/// The `detail` of the error `usage-would-be-lost`.
pub fn describe(loss: &Loss) -> String {
    let Loss { resource, usage, is_paused, others } = loss;
    let usage: Vec<_> = usage.iter().map(amount).collect();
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

fn amount((limit, cost, used): &(LimitName, Cost, u64)) -> String {
    if matches!(cost, Cost::Dimension(name) if name.as_str() == SPEND) {
        format!("{limit}={}", money::show(*used))
    } else {
        format!("{limit}={used}")
    }
}
