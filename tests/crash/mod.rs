//! Durability across SIGKILL and corruption, and behavior when the wall clock jumps or stops.

mod bit_flips;
mod clock;
mod durability;
