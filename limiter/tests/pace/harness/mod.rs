//! The parts of a seeded simulation that do not depend on its provider. The proxy crate's
//! simulation of `max_tokens` reservations includes this directory too.

pub mod agenda;
pub mod dice;
pub mod group;
pub mod seeds;
