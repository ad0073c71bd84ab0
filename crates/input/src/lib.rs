//! Reads the files and settings that users provide, and the origin of their requests, so that every
//! crate accepts the same forms and enforces the same bounds.
//!
//! No error contains the content of a file, because the file may be a key.

pub mod browser;
pub mod caps;
pub mod duration;
pub mod env;
pub mod file;
pub mod money;
pub mod number;
pub mod text;
