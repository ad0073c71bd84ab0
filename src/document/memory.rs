//! Rejects a text that the process lacks the memory to parse, because a failed allocation aborts.
//!
//! A tree takes up to several hundred times the size of its text, most of it for tables. Punctuation
//! predicts their number, so this estimates the need and asks for that much memory once.

use std::hint::black_box;

use super::{Format, InvalidDocument};

/// Fails if the estimated memory cannot be allocated.
pub(super) fn check(text: &str, format: Format) -> Result<(), InvalidDocument> {
    let bytes = estimate(text, format);
    let mut trial = Vec::<u8>::new();
    let reserved = trial.try_reserve_exact(bytes);
    // The compiler may remove an allocation that is never used.
    black_box(&trial);
    reserved.map_err(|_| {
        let message = format!(
            "parsing it needs up to {} MiB of memory, which is not available. Check that it is the \
             right file, or split it",
            bytes >> 20
        );
        InvalidDocument::new(None, message)
    })
}

/// Returns the bytes that parsing needs. The weights are measured, with the densest texts.
fn estimate(text: &str, format: Format) -> usize {
    let weight = |byte| match (format, byte) {
        (Format::Toml, b'{' | b'.' | b'[') => 2_000,
        (Format::Toml, b',' | b'=' | b'\n') => 300,
        (Format::Json | Format::Yaml, b'{') | (Format::Yaml, b':') => 1_200,
        (Format::Json | Format::Yaml, b',' | b':' | b'[' | b'\n') => 100,
        _ => 4,
    };
    text.bytes().map(weight).fold(0, usize::saturating_add)
}
