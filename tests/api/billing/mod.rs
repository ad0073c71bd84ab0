//! Budgets, prices and daily usage.

mod budgets;
mod daily;
mod keys;
mod monitoring;
mod prices;
mod settings;
