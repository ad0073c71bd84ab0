//! From 0.2 on this library computes the tables of all its widths at its first use, 26 MB, where
//! one of 2 KB is read: docs/decisions/0043-an-earlier-histogram-for-two-libraries.md.

pub use earlier::{AsciiChart, Histogram, PercentileStats};
