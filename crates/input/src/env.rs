//! Environment variables. A blank variable counts as unset, because templates such as Compose's
//! `${NAME:-}` cannot leave one out.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// Returns a variable without surrounding whitespace, or `None` if it is unset or blank.
#[must_use]
pub fn var(name: &str) -> Option<String> {
    raw(name).map(|value| value.to_string_lossy().trim().to_owned())
}

/// Returns a variable that names a file or directory, or `None` if it is unset or blank.
#[must_use]
pub fn path(name: &str) -> Option<PathBuf> {
    raw(name).map(PathBuf::from)
}

/// Returns a variable unchanged, or `None` if it is unset or blank.
pub fn raw(name: impl AsRef<OsStr>) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.as_encoded_bytes().trim_ascii().is_empty())
}
