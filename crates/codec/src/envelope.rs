//! The envelope around every bincode value, with its schema and checksum.
//!
//! ```text
//! 0      2       3        4       8        12
//! | magic | codec | schema | len   | crc32c | payload (len bytes)
//! ```
//!
//! Numbers are little endian. The checksum covers the eight bytes before it and the payload.
//! Decoding is always from a slice and under a size limit, and rejects trailing bytes.

use bincode::Options;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::schema::{Schema, schema_of};

/// Size of the envelope in bytes.
pub const ENVELOPE_BYTES: usize = 12;

/// Identifies foreign or misaligned data immediately.
const MAGIC: [u8; 2] = *b"RQ";

/// The only codec so far: bincode 1.3 with variable-length little-endian integers.
const CODEC_BINCODE: u8 = 1;

/// An error encoding or decoding a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The magic number is wrong: the data is foreign or corrupt.
    #[error("not a RateQueue value (starts with {found:02x?})")]
    BadMagic {
        /// The two bytes found.
        found: [u8; 2],
    },
    /// The codec is unknown: a newer version wrote it.
    #[error("unknown codec {0}: written by a newer version of RateQueue")]
    UnknownCodec(u8),
    /// The schema is unknown: a newer version wrote it.
    #[error("unknown schema {0}: written by a newer version of RateQueue")]
    UnknownSchema(u8),
    /// The value has a different schema than requested.
    #[error("the value is a {found}, not a {expected}")]
    OtherSchema {
        /// The requested schema.
        expected: &'static str,
        /// The value's schema.
        found: &'static str,
    },
    /// The value is truncated.
    #[error("the value is truncated: {have} of {need} bytes")]
    Cut {
        /// Bytes needed.
        need: usize,
        /// Bytes available.
        have: usize,
    },
    /// The value is followed by extra bytes.
    #[error("{0} bytes follow the value")]
    Trailing(usize),
    /// The checksum does not match.
    #[error("checksum mismatch: stored {stored:08x}, computed {computed:08x}")]
    Checksum {
        /// The checksum in the envelope.
        stored: u32,
        /// The checksum of the data.
        computed: u32,
    },
    /// The payload is larger than its schema allows.
    #[error("the {schema} exceeds {max} bytes")]
    TooLarge {
        /// Name of the schema.
        schema: &'static str,
        /// Its limit in bytes.
        max: usize,
    },
    /// The payload is intact, but is not a value of this schema.
    #[error("the payload of a {schema} cannot be read or written: {detail}")]
    Payload {
        /// Name of the schema.
        schema: &'static str,
        /// The error from bincode.
        detail: String,
    },
}

/// Encodes `value` with its envelope.
///
/// # Errors
/// [`CodecError::TooLarge`] or [`CodecError::Payload`].
pub fn encode<T: Serialize + ?Sized>(schema: Schema, value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = vec![0; ENVELOPE_BYTES];
    options(schema)
        .serialize_into(&mut bytes, value)
        .map_err(|error| payload_error(schema, &error))?;

    let too_large = || CodecError::TooLarge { schema: schema.name, max: schema.bytes_max };
    let len = u32::try_from(bytes.len() - ENVELOPE_BYTES).map_err(|_| too_large())?;
    let [m0, m1] = MAGIC;
    let [l0, l1, l2, l3] = len.to_le_bytes();
    let head = [m0, m1, CODEC_BINCODE, schema.ordinal, l0, l1, l2, l3];
    let payload = bytes.get(ENVELOPE_BYTES..).unwrap_or_default();

    let crc = crc32c::crc32c_append(crc32c::crc32c(&head), payload).to_le_bytes();
    for (to, from) in bytes.iter_mut().zip(head.into_iter().chain(crc)) {
        *to = from;
    }

    debug_assert_eq!(verify(&bytes), Ok(schema), "an encoded value must verify");
    Ok(bytes)
}

/// Decodes `bytes`, which must be exactly one envelope of this schema.
///
/// # Errors
/// Any [`CodecError`].
pub fn decode<T: DeserializeOwned>(schema: Schema, bytes: &[u8]) -> Result<T, CodecError> {
    let payload = payload_of(schema, bytes)?;
    options(schema).deserialize(payload).map_err(|error| payload_error(schema, &error))
}

/// Decodes only the leading fields of a value.
///
/// # Errors
/// As [`decode`], except for invalid data in the remaining fields.
pub fn decode_head<T: DeserializeOwned>(schema: Schema, bytes: &[u8]) -> Result<T, CodecError> {
    let payload = payload_of(schema, bytes)?;
    let options = options(schema).allow_trailing_bytes();
    options.deserialize(payload).map_err(|error| payload_error(schema, &error))
}

fn payload_of(schema: Schema, bytes: &[u8]) -> Result<&[u8], CodecError> {
    let (found, payload) = open(bytes)?;
    if found == schema {
        return Ok(payload);
    }
    Err(CodecError::OtherSchema { expected: schema.name, found: found.name })
}

/// Verifies the envelope and returns the value's schema, without decoding the payload.
///
/// # Errors
/// Any [`CodecError`] except [`CodecError::Payload`] and [`CodecError::OtherSchema`].
pub fn verify(bytes: &[u8]) -> Result<Schema, CodecError> {
    open(bytes).map(|(schema, _)| schema)
}

fn open(bytes: &[u8]) -> Result<(Schema, &[u8]), CodecError> {
    let Some((envelope, rest)) = bytes.split_first_chunk::<ENVELOPE_BYTES>() else {
        return Err(CodecError::Cut { need: ENVELOPE_BYTES, have: bytes.len() });
    };

    let [m0, m1, codec, ordinal, l0, l1, l2, l3, c0, c1, c2, c3] = *envelope;
    if [m0, m1] != MAGIC {
        return Err(CodecError::BadMagic { found: [m0, m1] });
    }

    let len = usize::try_from(u32::from_le_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
    let Some(payload) = rest.get(..len) else {
        return Err(CodecError::Cut {
            need: len.saturating_add(ENVELOPE_BYTES),
            have: bytes.len(),
        });
    };

    if rest.len() > len {
        return Err(CodecError::Trailing(rest.len() - len));
    }

    // Verify the checksum first, so that corruption is not mistaken for a newer codec or schema.
    let head = [m0, m1, codec, ordinal, l0, l1, l2, l3];
    let computed = crc32c::crc32c_append(crc32c::crc32c(&head), payload);
    let stored = u32::from_le_bytes([c0, c1, c2, c3]);
    // A fuzzer cannot guess checksums.
    if computed != stored && !cfg!(fuzzing) {
        return Err(CodecError::Checksum { stored, computed });
    }

    if codec != CODEC_BINCODE {
        return Err(CodecError::UnknownCodec(codec));
    }

    let schema = schema_of(ordinal).ok_or(CodecError::UnknownSchema(ordinal))?;
    Ok((schema, payload))
}

fn options(schema: Schema) -> impl Options {
    let limit = u64::try_from(schema.bytes_max).unwrap_or(u64::MAX);
    bincode::DefaultOptions::new().with_limit(limit)
}

fn payload_error(schema: Schema, error: &bincode::Error) -> CodecError {
    if matches!(**error, bincode::ErrorKind::SizeLimit) {
        return CodecError::TooLarge { schema: schema.name, max: schema.bytes_max };
    }
    CodecError::Payload { schema: schema.name, detail: error.to_string() }
}
