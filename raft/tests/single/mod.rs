//! A group with a single member.

mod commands;
mod keepalive;
