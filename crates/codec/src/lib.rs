//! Serialization of the values that are stored on disk or sent between nodes.
//!
//! ```text
//!  | magic, codec, schema, length, crc32c | bincode payload |
//! ```
//!
//! Each version of each record type has its own [`Schema`], whose ordinal is in the envelope. This
//! crate knows only a record's ordinal, name and size limit. It is the only crate that uses
//! bincode.
//!
//! # Invariants
//! 1. An ordinal is never reused and never changes its meaning ([`schema`]).
//! 2. Corruption is detected before a payload is decoded, and decoding has a size limit
//!    (`tests/schemas.rs`).
//! 3. Every schema has golden bytes (`tests/golden/schemas.hex`).

pub mod caps;
pub mod schema;

mod envelope;

pub use envelope::{CodecError, ENVELOPE_BYTES, decode, decode_head, encode, verify};
pub use schema::Schema;
