//! Our stored and wire formats, and their mapping to openraft's types.

pub(crate) mod batch;
pub(crate) mod bytes;
pub(crate) mod entry;
pub(crate) mod membership;
pub(crate) mod page;
pub(crate) mod record;
pub(crate) mod types;
pub(crate) mod wire;
