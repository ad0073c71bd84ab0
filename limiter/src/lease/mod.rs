//! The lifecycle of a lease.
//!
//! Commands reach a resource through `access`, and `transitions` makes every change of stage. The
//! other modules decide when: on a timer (`overdue`), when capacity is free (`advance`), when a
//! client disconnects or returns (`client`), on a report (`usage`, `feedback`, `late`), on late
//! delivery (`recharge`), and when an ended lease is evicted (`retention`). `lanes`, `lane_accounts`,
//! `lane_turns` and `pool` keep the lane and the places of a lease in step with it. `change`,
//! `lane_changes` and `instance` do the same for the spec, `budgets` and `billing` for its budgets
//! and its spend, and `daily` for daily usage.

pub(crate) mod access;
pub(crate) mod advance;
pub(crate) mod billing;
pub(crate) mod budgets;
pub(crate) mod change;
pub(crate) mod client;
pub(crate) mod daily;
pub(crate) mod feedback;
pub(crate) mod instance;
pub(crate) mod lane_accounts;
pub(crate) mod lane_changes;
pub(crate) mod lane_turns;
pub(crate) mod lanes;
pub(crate) mod late;
pub(crate) mod level_4_lanes;
pub(crate) mod measure;
pub(crate) mod overdue;
pub(crate) mod pool;
pub(crate) mod recharge;
pub(crate) mod release;
pub(crate) mod retention;
pub(crate) mod transitions;
pub(crate) mod usage;
