//! Tests that measure CPU use or latency, so each needs the machine to itself.

mod heavy_reads;
mod idle;

/// Each test holds this lock while it measures.
static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
