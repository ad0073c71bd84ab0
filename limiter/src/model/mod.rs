//! Commands, outcomes, events and the values in them. This module makes no decisions.

pub(crate) mod api_key;
pub(crate) mod block;
pub(crate) mod budget;
pub(crate) mod calendar;
pub(crate) mod command;
pub(crate) mod copies;
pub(crate) mod daily;
pub(crate) mod event;
pub(crate) mod feedback;
pub(crate) mod ids;
pub(crate) mod lane;
pub(crate) mod lease_id;
pub(crate) mod level;
pub(crate) mod load;
pub(crate) mod name;
pub(crate) mod numbers;
pub(crate) mod outcome;
pub(crate) mod patch;
pub(crate) mod price;
pub(crate) mod recovery;
pub(crate) mod spec;
pub(crate) mod stored;
pub(crate) mod stored_queue;
pub(crate) mod time;
