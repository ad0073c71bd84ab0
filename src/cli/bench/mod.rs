//! `ratequeue bench`: load generators for RateQueue, Redis and etcd, and a baseline server.

mod client;
mod etcd;
mod http;
mod load;
mod null;
mod redis;

use clap::{Subcommand, ValueEnum};
use tokio::runtime::Builder;

use super::block_on_threads;
use crate::exit::{Exit, Failed};

/// Measure a server's throughput and latency
#[derive(Debug, Subcommand)]
pub enum Bench {
    Load(load::LoadArgs),
    Null(null::Null),
}

impl Bench {
    /// Runs on all cores, like the servers under test.
    pub fn run(self) -> Result<Exit, Failed> {
        let threads = Builder::new_multi_thread();
        match self {
            Self::Load(load) => block_on_threads(threads, load.run()),
            Self::Null(null) => block_on_threads(threads, null.run()),
        }
    }
}

/// The request type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Call {
    /// An immediately granted acquire whose lease expires
    Acquire,
    /// An immediately granted acquire and its release
    Release,
    /// A batch of 64 immediately granted acquires whose leases expire
    Batch,
    /// A queued acquire, with slots for a quarter of the connections
    Wait,
    /// An acquire against `ratequeue bench null`
    Null,
    /// A rate limit script in Redis
    Redis,
    /// The same script, followed by WAIT for one replica
    RedisWait,
    /// A small put in etcd
    Etcd,
}

impl Call {
    /// Returns the name used on the command line.
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns true if the target is RateQueue.
    fn is_ours(self) -> bool {
        match self {
            Self::Acquire | Self::Release | Self::Batch | Self::Wait => true,
            Self::Null | Self::Redis | Self::RedisWait | Self::Etcd => false,
        }
    }
}
