//! Text encodings: UTF-8 with or without a byte order mark, and UTF-16 with one.

use std::borrow::Cow;

/// Bytes that are not text in a supported encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidText {
    /// A byte sequence is not valid in the encoding.
    #[error("line {0} is not valid {1}: save the text as UTF-8")]
    Malformed(usize, &'static str),
    /// The text contains a NUL character.
    #[error(
        "line {0} has a NUL byte, as in binary data, UTF-32, or UTF-16 without a byte order mark: \
         save the text as UTF-8"
    )]
    Nul(usize),
}

/// Decodes text and removes its byte order mark. If all lines end in a bare CR, it becomes LF.
///
/// # Errors
/// The bytes are not valid in their encoding, or contain NUL.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, InvalidText> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let offset = text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default();
        return Err(InvalidText::Malformed(line_at(text.as_bytes(), offset), encoding.name()));
    }
    let text = if text.contains('\r') && !text.contains('\n') {
        text.replace('\r', "\n").into()
    } else {
        text
    };
    match text.find('\0') {
        Some(offset) => Err(InvalidText::Nul(line_at(text.as_bytes(), offset))),
        None => Ok(text),
    }
}

/// Returns the number of the line that contains a byte offset, counting from 1.
#[must_use]
pub fn line_at(text: &[u8], offset: usize) -> usize {
    1 + text.iter().take(offset).filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_supported_encoding_gives_the_same_text() {
        let text = "a = 'ü'\r\n# 🚦\n";
        let marked = format!("\u{feff}{text}");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes().to_vec(), marked.into_bytes(), little, big] {
            assert_eq!(decode(&bytes).unwrap(), text);
        }
        assert_eq!(decode(b"a\rb\r").unwrap(), "a\nb\n");
    }

    #[test]
    fn an_invalid_byte_is_reported_with_its_line() {
        assert_eq!(decode(b"a\nb\n# M\xfcller\n"), Err(InvalidText::Malformed(3, "UTF-8")));
        assert_eq!(decode(b"\xff\xfea\0\n\0b"), Err(InvalidText::Malformed(2, "UTF-16LE")));
        assert_eq!(decode(b"\xff\xfe\0\xd8a\0"), Err(InvalidText::Malformed(1, "UTF-16LE")));
        assert_eq!(decode(b"a\0=\0"), Err(InvalidText::Nul(1)));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(InvalidText::Nul(1)));
    }
}
