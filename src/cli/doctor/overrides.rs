//! Reports the overrides and nested templates that lack the budgets or prices of their template, as
//! those that were stored below feature level 10 may.

use ratequeue_limiter::SPEND;

use super::finding::Finding;
use crate::cli::resource::fallbacks::is_same_budget;
use crate::cli::resource::inventory::{Defined, Definitions};
use crate::cli::resource::own;

/// Maximum number of definitions that are named.
const FINDINGS_MAX: usize = 20;

/// Returns a warning for each such definition.
pub fn lacking(all: &Definitions) -> Vec<Finding> {
    // A budget must have neither budgets nor prices.
    let candidates = all.iter().filter(|it| !it.spec.counts(SPEND));
    let mut found = candidates.filter_map(|it| finding(it, all.above(&it.key)?));
    let mut findings: Vec<_> = found.by_ref().take(FINDINGS_MAX).collect();
    let more = found.count();
    findings.extend((more > 0).then(|| {
        let text = format!("{more} more definitions lack budgets or prices of their templates");
        Finding::warning("overrides", text, "fix those above, and run `ratequeue doctor` again")
    }));
    findings
}

fn finding(own: &Defined, template: &Defined) -> Option<Finding> {
    let (spec, above) = (&own.spec, &template.spec);
    // Each field that is lacking, with the arguments that add it.
    let mut fields = Vec::new();
    for (field, flag, list, wanted) in [
        ("budgets", "--budget", &spec.budgets, &above.budgets),
        ("shadow_budgets", "--shadow-budget", &spec.shadow_budgets, &above.shadow_budgets),
    ] {
        let has = |entry| list.iter().chain(&spec.budgets).any(|it| is_same_budget(it, entry));
        let missing = wanted.iter().filter(|entry| !has(entry));
        let added: Vec<_> = missing.map(|entry| format!("{flag} '{entry}'")).collect();
        match (added.is_empty(), list.is_empty()) {
            (true, _) => {}
            (false, true) => fields.push((field, format!("--follow {field}"))),
            (false, false) => fields.push((field, added.join(" "))),
        }
    }
    if spec.prices.is_empty() && !above.prices.is_empty() {
        fields.push(("prices", "--follow prices".to_owned()));
    }
    // What a plan supplies is not this definition's to lack.
    fields.retain(|(field, _)| own.own.iter().any(|path| own::covers(field, path)));
    fields.first()?;

    let (names, flags): (Vec<_>, Vec<_>) = fields.into_iter().unzip();
    let kind = if own.is_template() { "template" } else { "resource" };
    let advice = format!(
        "unless that is intended, run `ratequeue {kind} set {} {}`",
        own.name,
        flags.join(" ")
    );
    let text = format!(
        "the {} lacks the {} of the {}",
        own.label(),
        names.join(" and "),
        template.label()
    );
    Some(Finding::warning("overrides", text, advice))
}
