//! Budgets, prices and daily usage.

mod budgets;
mod daily;
mod endings;
mod keys;
mod monitoring;
mod prices;
mod settings;
