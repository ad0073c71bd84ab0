//! Durability across SIGKILL and corruption, and behavior when the wall clock jumps.

mod bit_flips;
mod clock;
mod durability;
