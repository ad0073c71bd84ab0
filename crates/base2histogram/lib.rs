//! From 0.2 on this library computes the tables of all its widths at its first use, 26 MB, where
//! one of 2 KB is read: docs/internals/decisions/0043-base2histogram-patch.md.

pub use earlier::{AsciiChart, Histogram, PercentileStats};
