//! The fuzz target for the link's decoders.

use bytes::Bytes;
use tokio::runtime::Builder;

use super::frame::{FrameReader, frames};
use super::{caps, hello};

/// Decodes a handshake message, and then frames until one is invalid.
pub fn frames_of(bytes: &[u8]) {
    let _ = hello::decode(Bytes::copy_from_slice(bytes));
    let Ok(runtime) = Builder::new_current_thread().build() else { return };
    runtime.block_on(async {
        let source = frames(bytes, caps::HANDSHAKE_BYTES_MAX);
        let mut reader = FrameReader::new(source, 1 << 20, 0);
        while let Ok(Some(_)) = reader.next().await {}
    });
}
