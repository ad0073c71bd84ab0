//! Incremental decompression of a copy of a body.

use std::io::{self, Write};

use brotli_decompressor::DecompressorWriter;
use flate2::write::{MultiGzDecoder, ZlibDecoder};

const BROTLI_BUFFER_BYTES: usize = 4_096;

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
        Self { codec, failed: !is_supported_encoding(encoding) }
    }

    pub fn push(&mut self, bytes: &[u8]) {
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
