//! Budgets, prices and daily usage.

mod budgets;
mod copies;
mod daily;
mod deletion;
mod endings;
mod keys;
mod monitoring;
mod prices;
mod remaining;
mod settings;
