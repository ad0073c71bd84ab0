//! Durability across SIGKILL, and behavior when the wall clock jumps or stops.

mod clock;
mod durability;
