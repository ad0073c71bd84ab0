//! Incremental decompression of a copy of a body.

use std::io::{self, Read, Write};

use brotli_decompressor::DecompressorWriter;
use flate2::write::{MultiGzDecoder, ZlibDecoder};
use ruzstd::decoding::StreamingDecoder;

const BROTLI_BUFFER_BYTES: usize = 4_096;
/// The first seven bits of large-window Brotli. It is not valid in HTTP, and decoding it can take
/// 1 GiB.
const BROTLI_LARGE_WINDOW: u8 = 0x11;
/// The largest zstd window that HTTP allows (RFC 9659).
const ZSTD_WINDOW_BYTES: usize = 8 << 20;

/// Decompresses a whole body. Returns `None` if that fails or exceeds `bytes_max`.
pub fn decompress(body: &[u8], encoding: &str, bytes_max: usize) -> Option<Vec<u8>> {
    if encoding.eq_ignore_ascii_case("zstd") {
        return decompress_zstd(body, bytes_max);
    }
    let mut decoder = Decoder::new(encoding, bytes_max, Vec::new());
    if matches!(decoder.codec, Codec::Identity(_)) {
        return None;
    }
    decoder.push(body);
    (!decoder.failed()).then(|| std::mem::take(decoder.output()))
}

/// The library only pulls its input, so [`Decoder`] cannot use it for responses.
fn decompress_zstd(mut frames: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let (mut output, window_max) = (Vec::new(), bytes_max.max(ZSTD_WINDOW_BYTES) as u64);
    while !frames.is_empty() {
        let frame = StreamingDecoder::new_with_max_window_size(&mut frames, window_max).ok()?;
        frame
            .take(bytes_max.checked_sub(output.len())? as u64 + 1)
            .read_to_end(&mut output)
            .ok()?;
    }
    (output.len() <= bytes_max).then_some(output)
}

/// Returns true for a `Content-Encoding` that [`Decoder`] reads.
pub fn is_supported_encoding(encoding: &str) -> bool {
    ["", "identity", "gzip", "x-gzip", "deflate", "br"]
        .iter()
        .any(|known| encoding.eq_ignore_ascii_case(known))
}

/// Decompresses into a writer. It stops at corrupt input, and at an output limit that bounds the
/// work for a small body that expands enormously.
pub struct Decoder<W: Write> {
    codec: Codec<W>,
    is_started: bool,
    failed: bool,
}

enum Codec<W: Write> {
    Identity(W),
    Gzip(Box<MultiGzDecoder<Limited<W>>>),
    Deflate(Box<ZlibDecoder<Limited<W>>>),
    Brotli(Box<DecompressorWriter<Limited<W>>>),
}

impl<W: Write> Decoder<W> {
    pub fn new(encoding: &str, output_bytes_max: usize, output: W) -> Self {
        let limited = |output| Limited { output, left: output_bytes_max };
        let codec = match encoding.to_ascii_lowercase().as_str() {
            "gzip" | "x-gzip" => Codec::Gzip(MultiGzDecoder::new(limited(output)).into()),
            "deflate" => Codec::Deflate(ZlibDecoder::new(limited(output)).into()),
            "br" => {
                Codec::Brotli(DecompressorWriter::new(limited(output), BROTLI_BUFFER_BYTES).into())
            }
            _ => Codec::Identity(output),
        };
        Self { codec, is_started: false, failed: !is_supported_encoding(encoding) }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        if let (false, Some(first)) = (self.is_started, bytes.first()) {
            self.is_started = true;
            self.failed |=
                matches!(self.codec, Codec::Brotli(_)) && first & 0x7f == BROTLI_LARGE_WINDOW;
        }
        let writer: &mut dyn Write = match &mut self.codec {
            Codec::Identity(writer) => writer,
            Codec::Gzip(writer) => writer,
            Codec::Deflate(writer) => writer,
            Codec::Brotli(writer) => writer,
        };
        self.failed = self.failed || writer.write_all(bytes).and_then(|()| writer.flush()).is_err();
    }

    /// Returns true if part of the input was not decoded.
    pub fn failed(&self) -> bool {
        self.failed
    }

    pub fn output(&mut self) -> &mut W {
        match &mut self.codec {
            Codec::Identity(output) => output,
            Codec::Gzip(writer) => &mut writer.get_mut().output,
            Codec::Deflate(writer) => &mut writer.get_mut().output,
            Codec::Brotli(writer) => &mut writer.get_mut().output,
        }
    }
}

struct Limited<W> {
    output: W,
    left: usize,
}

impl<W: Write> Write for Limited<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.left = self.left.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.output.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zstd_is_bounded_and_may_have_several_frames() {
        let level = ruzstd::encoding::CompressionLevel::Fastest;
        let frames = ruzstd::encoding::compress_to_vec(&[b'x'; 500][..], level).repeat(2);
        assert_eq!(decompress(&frames, "zstd", 1_000), Some(vec![b'x'; 1_000]));
        assert_eq!(decompress(&frames, "zstd", 999), None);
        assert_eq!(decompress(&frames[..frames.len() - 1], "zstd", 1_000), None);
    }

    #[test]
    fn rejects_large_window_brotli() {
        // A window of 2^30 bytes, one uncompressed meta-block of two bytes, and an empty last one.
        let header = (0x11u64 | 30 << 8 | 1 << 17 | 1 << 33).to_le_bytes();
        let mut decoder = Decoder::new("br", 1_000, Vec::new());
        decoder.push(&[&header[..5], b"{}", &[3]].concat());
        assert!(decoder.failed() && decoder.output().is_empty());
    }
}
