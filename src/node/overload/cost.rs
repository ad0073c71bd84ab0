//! The cost of a request with several acquires.

/// The items of a batch that are as much work as one request.
pub const ITEMS_PER_REQUEST: usize = 8;
/// A token pays for an acquire and its release. The items of a batch may each be released by a request
/// of their own, so two of them need a token.
const ITEMS_PER_TOKEN: usize = 2;

#[derive(Debug, Clone, Copy)]
pub struct Cost {
    /// The work of deciding it, in requests. Windows count this.
    pub work: u32,
    /// The tokens that it needs to start.
    pub tokens: u32,
}

impl Cost {
    pub fn of(items: usize) -> Self {
        let units = |size| u32::try_from(items.div_ceil(size).max(1)).unwrap_or(u32::MAX);
        Self { work: units(ITEMS_PER_REQUEST), tokens: units(ITEMS_PER_TOKEN) }
    }
}
