//! Collects the reasons why a report may lack usage.

use std::collections::BTreeSet;

use ratequeue_api::daily::UsageList;

use crate::cli::output::printable;
use crate::exit::{Exit, Failed};

/// The gaps in the pages of one report.
#[derive(Debug, Default)]
pub struct Gaps {
    warnings: BTreeSet<String>,
    unreachable: BTreeSet<String>,
}

impl Gaps {
    pub fn add(&mut self, page: &UsageList) {
        self.warnings.extend(page.warnings.iter().cloned());
        self.unreachable.extend(page.unreachable.iter().cloned());
    }

    pub fn is_empty(&self) -> bool {
        self.warnings.is_empty() && self.unreachable.is_empty()
    }

    /// Returns true if a placement has responded for every page.
    pub fn reaches(&self, placement: &str) -> bool {
        !self.unreachable.contains(placement)
    }

    /// Describes each gap.
    pub fn reasons(&self) -> impl Iterator<Item = String> {
        let unreachable = self.unreachable.iter().map(|placement| {
            format!(
                "the node cannot reach {placement}. Use --url with a node there, or retry later"
            )
        });
        unreachable.chain(self.warnings.iter().cloned())
    }

    /// Returns the command's error. `complete` has the flags of a monthly report without gaps.
    pub fn failure(&self, complete: Option<String>) -> Failed {
        let reasons: String = self.reasons().map(|it| format!("  {}\n", printable(&it))).collect();
        let advice = complete.map(|flags| format!("The monthly rows are complete: use {flags}. "));
        let text = format!(
            "the report is incomplete:\n{reasons}{}To accept a partial report, add --allow-partial",
            advice.unwrap_or_default()
        );
        Failed::new(Exit::Failed, text)
    }
}
