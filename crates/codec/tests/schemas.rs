//! The encoding of every schema, and the detection of corrupt values.
//!
//! A *schema* is one kind of encoded value, and its *ordinal* is the number that identifies it.
//! Each value starts with an *envelope* of 12 bytes: the magic number (bytes 0 and 1), the codec
//! (2), the ordinal (3), the payload's length (4 to 7) and a checksum (8 to 11).
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use ratequeue_codec::schema::{self, SCHEMAS};
use ratequeue_codec::{CodecError, ENVELOPE_BYTES, Schema, decode, encode, verify};
use serde::{Deserialize, Serialize};

/// A stand-in for the records that other crates define. It has one field of each kind.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Sample {
    small: u8,
    big: u64,
    signed: i64,
    flag: bool,
    text: String,
    some: Option<u32>,
    none: Option<u32>,
    list: Vec<(u16, u64)>,
    choice: Choice,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Choice {
    Unit,
    Tuple(u64),
    Named { a: u8 },
}

fn sample() -> Sample {
    Sample {
        small: 250,
        big: u64::MAX,
        signed: -2,
        flag: true,
        text: "grün".into(),
        some: Some(70_000),
        none: None,
        list: vec![(1, 2), (300, 1 << 40)],
        choice: Choice::Named { a: 9 },
    }
}

/// Mirrors the storage crate's checkpoint header. A test in that crate expects the same bytes. The
/// fields are the applied log id (term, node, index), the membership, the record count, the digest,
/// the sequence number and the `received` flag.
fn header() -> impl Serialize {
    (
        Some((3_u64, 2_u64, 1_000_u64)),
        vec![1_u8, 2, 3],
        4_711_u64,
        0xdead_beef_0bad_cafe_u64,
        7_u64,
        false,
    )
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// One `schema: bytes` line per schema. Change these bytes only together with a new ordinal.
const GOLDEN: &str = include_str!("golden/schemas.hex");

#[test]
fn every_schema_has_its_golden_bytes() {
    let mut lines = String::new();
    for schema in SCHEMAS {
        let bytes = match schema {
            schema::CHECKPOINT => encode(schema, &header()).unwrap(),
            schema::LOG_MARK => {
                // Mirrors the storage crate's log mark: a term, and the committed log id. A test in
                // that crate expects the same bytes.
                let mark = (3_u64, Some((3_u64, 2_u64, 1_000_u64)));
                encode(schema, &mark).unwrap()
            }
            _ => encode(schema, &sample()).unwrap(),
        };
        lines +=
            &format!("{} {} {}: {}\n", schema.ordinal, schema.name, schema.version, hex(&bytes));
    }

    assert_eq!(lines, GOLDEN, "\nthe format changed:\n{lines}");
}

#[test]
fn values_round_trip() {
    for schema in SCHEMAS {
        let bytes = encode(schema, &sample()).unwrap();
        assert_eq!(verify(&bytes).unwrap(), schema);
        assert_eq!(decode::<Sample>(schema, &bytes).unwrap(), sample());
    }
}

#[test]
fn detects_every_flipped_bit_and_truncation() {
    let bytes = encode(schema::LEASE, &sample()).unwrap();
    for offset in 0..bytes.len() {
        for bit in 0..8 {
            let mut corrupted = bytes.clone();
            corrupted[offset] ^= 1 << bit;
            assert!(verify(&corrupted).is_err(), "undetected flip: bit {bit} of byte {offset}");
        }
        assert!(
            matches!(verify(&bytes[..offset]), Err(CodecError::Cut { .. })),
            "a truncation at {offset} was not reported as one"
        );
    }
    assert_eq!(verify(&[bytes.clone(), vec![0]].concat()), Err(CodecError::Trailing(1)));
    assert!(verify(&[]).is_err());
}

/// Overwrites one byte of an encoded value, and recomputes the checksum.
fn with_byte(mut bytes: Vec<u8>, offset: usize, value: u8) -> Vec<u8> {
    bytes[offset] = value;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..8]), &bytes[ENVELOPE_BYTES..]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    bytes
}

#[test]
fn each_kind_of_invalid_envelope_has_its_own_error() {
    let bytes = encode(schema::META, &sample()).unwrap();
    let error = |bytes: &[u8], schema: Schema| decode::<Sample>(schema, bytes).unwrap_err();
    assert_eq!(
        error(b"{\"a\": \"some json\"}", schema::META),
        CodecError::BadMagic { found: *b"{\"" }
    );
    // Byte 2 of an envelope is the codec, and byte 3 is the ordinal of the schema.
    assert_eq!(error(&with_byte(bytes.clone(), 2, 2), schema::META), CodecError::UnknownCodec(2));
    assert_eq!(
        error(&with_byte(bytes.clone(), 3, 200), schema::META),
        CodecError::UnknownSchema(200)
    );
    let wrong_schema = CodecError::OtherSchema { expected: "lease", found: "meta" };
    assert_eq!(error(&bytes, schema::LEASE), wrong_schema);
    // Set the boolean field to a value that is neither true nor false. It follows `small` (1 byte),
    // `big` (9 bytes) and `signed` (1 byte).
    let flag_offset = ENVELOPE_BYTES + 11;
    let payload_error = error(&with_byte(bytes, flag_offset, 2), schema::META);
    assert!(matches!(payload_error, CodecError::Payload { .. }), "{payload_error}");
}

#[test]
fn rejects_trailing_bytes_in_a_payload() {
    let bytes = encode(schema::META, &(1_u8, 2_u8)).unwrap();
    let error = decode::<u8>(schema::META, &bytes).unwrap_err();
    assert!(matches!(error, CodecError::Payload { .. }), "{error}");
}

#[test]
fn encoding_and_decoding_both_limit_the_size() {
    let too_large = vec![0_u8; schema::LEASE.bytes_max + 1];
    let error = encode(schema::LEASE, &too_large).unwrap_err();
    assert_eq!(error, CodecError::TooLarge { schema: "lease", max: schema::LEASE.bytes_max });
    // A corrupt or malicious value may declare a length that exceeds its bytes. It must be rejected
    // before anything is allocated.
    let huge_length = encode(schema::LEASE, &u64::MAX).unwrap();
    assert!(decode::<Vec<u64>>(schema::LEASE, &huge_length).is_err());
    assert!(decode::<String>(schema::LEASE, &huge_length).is_err());
}
