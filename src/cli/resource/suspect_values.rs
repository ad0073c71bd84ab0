//! Values that are probably mistakes. Each is an error, unless the definition has that value already:
//! a file or a script that changes nothing keeps working.

use serde_json::Value;

use crate::document::amounts;
use crate::document::relaxed::Mismatch;
use crate::exit::{Exit, Failed};

/// A value that is accepted only if the stored definition already has it.
#[derive(Debug)]
pub struct SuspectValue {
    /// The path of the value in the response of a read.
    pub path: Vec<String>,
    pub value: Value,
    pub error: String,
}

impl SuspectValue {
    pub fn new(mismatch: Mismatch, value: impl Into<Value>) -> Self {
        Self { error: mismatch.to_string(), path: mismatch.path, value: value.into() }
    }
}

/// Fails for the first value that `stored` lacks.
pub fn check(suspects: &[SuspectValue], stored: &Value) -> Result<(), Failed> {
    match suspects.iter().find(|it| amounts::at(stored, &it.path) != Some(&it.value)) {
        Some(suspect) => Err(Failed::new(Exit::Usage, suspect.error.clone())),
        None => Ok(()),
    }
}
