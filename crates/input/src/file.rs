//! Reads files into memory, up to a size limit. The limit also holds for pipes and devices.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::caps::{KEY_FILE_BYTES_MAX, PEM_FILE_BYTES_MAX};
use crate::text::{self, InvalidText};

/// The reason a file could not be read. The message does not include the path.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Opening or reading failed.
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file exceeds this number of bytes.
    #[error("the file is too large: the limit is {}", size(*.0))]
    TooLarge(u64),
    /// The file is not text.
    #[error(transparent)]
    Encoding(#[from] InvalidText),
}

fn size(bytes: u64) -> String {
    let unit =
        [(1 << 20, "MiB"), (1 << 10, "KiB")].into_iter().find(|unit| bytes.is_multiple_of(unit.0));
    let (factor, name) = unit.unwrap_or((1, "bytes"));
    format!("{} {name}", bytes / factor)
}

/// Reads a file of at most `max` bytes.
///
/// # Errors
/// The file is unreadable or too large.
pub fn read(path: &Path, max: u64) -> Result<Vec<u8>, ReadError> {
    let file = File::open(path)?;
    if file.metadata()?.len() > max {
        return Err(ReadError::TooLarge(max));
    }
    read_from(file, max)
}

/// Reads a stream of at most `max` bytes, such as standard input.
///
/// # Errors
/// The stream is unreadable or too long.
pub fn read_from(source: impl Read, max: u64) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::new();
    source.take(max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max { Err(ReadError::TooLarge(max)) } else { Ok(bytes) }
}

/// Reads and [decodes](text::decode) a text file of at most `max` bytes.
///
/// # Errors
/// The file is unreadable, too large or not text.
pub fn read_text(path: &Path, max: u64) -> Result<String, ReadError> {
    Ok(text::decode(&read(path, max)?)?.into_owned())
}

/// Reads an API key, without surrounding whitespace.
///
/// # Errors
/// The file is unreadable, too large or not text.
pub fn read_key(path: &Path) -> Result<String, ReadError> {
    Ok(read_text(path, KEY_FILE_BYTES_MAX)?.trim().to_owned())
}

/// Reads a PEM file as UTF-8 with unindented lines that end in LF. DER is returned unchanged.
///
/// # Errors
/// The file is unreadable or too large.
pub fn read_pem(path: &Path) -> Result<Vec<u8>, ReadError> {
    read(path, PEM_FILE_BYTES_MAX).map(normalize_pem)
}

fn normalize_pem(bytes: Vec<u8>) -> Vec<u8> {
    if is_der(&bytes) {
        return bytes;
    }
    // The comments of a bundle may be in any encoding.
    let text = text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
    // Concatenated files leave byte order marks at the start of inner lines.
    let is_padding = |c: char| c.is_whitespace() || c == '\u{feff}';
    let lines = text.split(['\r', '\n']).map(|line| line.trim_matches(is_padding));
    let lines = lines.filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect::<String>().into_bytes()
}

/// Returns true if the bytes are one ASN.1 sequence, as a certificate or key in DER format is.
#[must_use]
pub fn is_der(bytes: &[u8]) -> bool {
    match bytes {
        [0x30, 0x82, high, low, rest @ ..] => {
            rest.len() == usize::from(u16::from_be_bytes([*high, *low]))
        }
        [0x30, 0x81, len, rest @ ..] | [0x30, len @ ..=0x7f, rest @ ..] => {
            rest.len() == usize::from(*len)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_inclusive_and_stops_an_endless_stream() {
        assert_eq!(read_from(&b"abcd"[..], 4).unwrap(), b"abcd");
        assert!(matches!(read_from(&b"abcde"[..], 4), Err(ReadError::TooLarge(4))));
        let error = read(Path::new("/dev/zero"), 2048).unwrap_err();
        assert_eq!(error.to_string(), "the file is too large: the limit is 2 KiB");
    }

    #[test]
    fn pem_is_normalized_and_der_is_not() {
        let clean = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
        let utf16 = format!("\u{feff}{clean}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            utf16,
            clean.replace('\n', "\r\n    ").into_bytes(),
            clean.replace('\n', "\r").into_bytes(),
            format!("\n\u{feff}{}", clean.trim_end()).into_bytes(),
        ] {
            assert_eq!(normalize_pem(bytes), clean.as_bytes());
        }
        let commented = normalize_pem([b"# Z\xfcrich\n", clean.as_bytes()].concat());
        assert!(commented.ends_with(clean.as_bytes()));

        let der = vec![0x30, 0x82, 0, 2, b'\r', 0xff];
        assert_eq!(normalize_pem(der.clone()), der);
    }
}
