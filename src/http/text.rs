//! A buffer for the parts of a response that are written without a serializer.

use bytes::{Bytes, BytesMut};

/// Initial capacity of the buffer, enough for a lease with a few limits.
const USUAL_BYTES: usize = 512;

/// A buffer whose finished parts share one allocation.
pub struct Text(pub BytesMut);

impl Text {
    pub fn new() -> Self {
        Self(BytesMut::with_capacity(USUAL_BYTES))
    }

    #[inline]
    pub fn push(&mut self, text: &str) -> &mut Self {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    pub fn number(&mut self, number: u64) -> &mut Self {
        self.push(itoa::Buffer::new().format(number))
    }

    /// Returns the text since the last call.
    pub fn take(&mut self) -> Bytes {
        self.0.split().freeze()
    }
}
