//! Updates lanes when a lease or a spec changes. `state/lanes/` explains lanes, and has their records.
//!
//! | Module | Subject |
//! |---|---|
//! | [`lifecycle`] | Creating and evicting a lane |
//! | [`accounts`] | Its queue, and the counters of its ceilings and reserves |
//! | [`turns`] | Its virtual time |
//! | [`changes`] | Following a new spec, a calendar reset or a new feature level |
//! | [`level_4`] | The rules that only old logs need |

pub(crate) mod accounts;
mod changes;
mod level_4;
mod lifecycle;
mod turns;
