//! The channels between two nodes.

use std::fmt;

use super::caps::{self, ChannelCaps};

/// A class of traffic. Each has its own connection, to avoid head-of-line blocking.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Channel {
    /// Votes, heartbeats and other urgent messages.
    Control,
    /// Log entries, in order.
    Log,
    /// Snapshot chunks.
    Bulk,
    /// Commands forwarded to a leader.
    Forward,
    /// Client requests relayed to another region. They can be long polls with large responses.
    Call,
}

impl Channel {
    /// Every channel.
    pub const ALL: [Self; 5] = [Self::Control, Self::Log, Self::Bulk, Self::Forward, Self::Call];

    /// Returns the name used in logs and status output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Log => "log",
            Self::Bulk => "bulk",
            Self::Forward => "forward",
            Self::Call => "call",
        }
    }

    /// Returns the channel's limits.
    pub const fn caps(self) -> ChannelCaps {
        caps::channel(self)
    }

    /// Returns the wire code, which is never reused.
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Control => 1,
            Self::Log => 2,
            Self::Bulk => 3,
            Self::Forward => 4,
            Self::Call => 5,
        }
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|channel| channel.code() == code)
    }
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One value per channel.
#[derive(Debug, Default)]
pub(crate) struct EachChannel<T> {
    control: T,
    log: T,
    bulk: T,
    forward: T,
    call: T,
}

impl<T> EachChannel<T> {
    pub(crate) fn new(mut make: impl FnMut(Channel) -> T) -> Self {
        Self {
            control: make(Channel::Control),
            log: make(Channel::Log),
            bulk: make(Channel::Bulk),
            forward: make(Channel::Forward),
            call: make(Channel::Call),
        }
    }

    pub(crate) fn get(&self, channel: Channel) -> &T {
        match channel {
            Channel::Control => &self.control,
            Channel::Log => &self.log,
            Channel::Bulk => &self.bulk,
            Channel::Forward => &self.forward,
            Channel::Call => &self.call,
        }
    }

    pub(crate) fn get_mut(&mut self, channel: Channel) -> &mut T {
        match channel {
            Channel::Control => &mut self.control,
            Channel::Log => &mut self.log,
            Channel::Bulk => &mut self.bulk,
            Channel::Forward => &mut self.forward,
            Channel::Call => &mut self.call,
        }
    }
}
