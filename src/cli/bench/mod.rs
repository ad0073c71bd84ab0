//! `ratequeue bench`: how fast a server answers, as its callers see it.
//!
//! ```text
//!   load.rs     many callers, as fast as they are answered or at a steady rate, and what they saw
//!   caller.rs   one of them: http.rs, redis.rs (and gcra.lua), etcd.rs
//!   null.rs     a server whose answers cost nothing
//! ```

mod caller;
mod etcd;
mod http;
mod load;
mod null;
mod redis;

use clap::{Subcommand, ValueEnum};
use tokio::runtime::Builder;

use super::block_on_threads;
use crate::exit::{Exit, Failed};

/// Measures how fast a server answers
#[derive(Debug, Subcommand)]
pub enum Bench {
    Load(load::LoadArgs),
    Null(null::Null),
}

impl Bench {
    /// On all cores, as the servers that are measured.
    pub fn run(self) -> Result<Exit, Failed> {
        let threads = Builder::new_multi_thread();
        match self {
            Self::Load(load) => block_on_threads(threads, load.run()),
            Self::Null(null) => block_on_threads(threads, null.run()),
        }
    }
}

/// What is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Call {
    /// An acquire that is granted at once; its lease ends by itself
    Acquire,
    /// An acquire that is granted at once, and the release of its lease
    Release,
    /// 64 acquires in one call, granted at once; their leases end by themselves
    Batch,
    /// An acquire that waits for its turn: there is room for a quarter of the callers
    Wait,
    /// The same as acquire, at a server that knows no resources: ratequeue bench null
    Null,
    /// A rate limit as a script, in Redis
    Redis,
    /// A put of some bytes, in etcd
    Etcd,
}

impl Call {
    /// Its name on the command line.
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Whether RateQueue answers it.
    fn is_ours(self) -> bool {
        match self {
            Self::Acquire | Self::Release | Self::Batch | Self::Wait => true,
            Self::Null | Self::Redis | Self::Etcd => false,
        }
    }
}
