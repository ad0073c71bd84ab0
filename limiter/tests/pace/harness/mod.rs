//! The parts of a seeded simulation that do not depend on its provider. The proxy's sweep of
//! `max_tokens` includes this directory too.

pub mod agenda;
pub mod dice;
pub mod group;
pub mod seeds;
