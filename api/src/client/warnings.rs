//! Warnings from the server and from the client itself, each reported once.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use serde::Deserialize;

/// Distinct warnings remembered. When the set is full it is cleared, so one may be repeated.
const SEEN_MAX: usize = 1_024;

pub(super) struct Warnings {
    seen: Mutex<HashSet<String>>,
    handler: Box<dyn Fn(&str) + Send + Sync>,
}

impl Warnings {
    pub fn new(handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { seen: Mutex::default(), handler: Box::new(handler) }
    }

    pub fn emit(&self, warning: &str) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.contains(warning) {
            return;
        }
        if seen.len() >= SEEN_MAX {
            seen.clear();
        }
        seen.insert(warning.to_owned());
        drop(seen);
        (self.handler)(warning);
    }

    /// Emits the `warnings` of a response body.
    pub fn emit_from(&self, body: &[u8]) {
        #[derive(Deserialize)]
        struct Body {
            warnings: Vec<String>,
        }
        // Few responses have warnings, and searching is cheaper than parsing twice.
        if str::from_utf8(body).is_ok_and(|text| text.contains("\"warnings\""))
            && let Ok(Body { warnings }) = serde_json::from_slice(body)
        {
            warnings.iter().for_each(|warning| self.emit(warning));
        }
    }
}

impl Default for Warnings {
    fn default() -> Self {
        Self::new(|warning| tracing::warn!("{}", warning.escape_debug()))
    }
}

impl fmt::Debug for Warnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Warnings").finish_non_exhaustive()
    }
}
