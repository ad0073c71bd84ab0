//! The result of one check.

use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Ok,
    /// The cluster works, but is at risk.
    Warning,
    Bad,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub verdict: Verdict,
    pub about: &'static str,
    pub found: String,
    /// The suggested fix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

impl Finding {
    pub fn ok(about: &'static str, found: String) -> Self {
        Self { verdict: Verdict::Ok, about, found, advice: None }
    }

    pub fn warning(about: &'static str, found: String, advice: impl Into<String>) -> Self {
        Self { verdict: Verdict::Warning, about, found, advice: Some(advice.into()) }
    }

    pub fn bad(about: &'static str, found: String, advice: impl Into<String>) -> Self {
        Self { verdict: Verdict::Bad, about, found, advice: Some(advice.into()) }
    }

    /// Formats the finding for the terminal.
    pub fn lines(&self) -> String {
        let verdict = match self.verdict {
            Verdict::Ok => "ok",
            Verdict::Warning => "warning",
            Verdict::Bad => "BAD",
        };
        let advice = self.advice.iter().map(|advice| format!("{:22}-> {advice}\n", ""));
        let advice: String = advice.collect();
        format!("{verdict:<8}{:<14}{}\n{advice}", self.about, self.found)
    }
}
