//! Budgets, prices and daily usage.

mod budgets;
mod daily;
mod monitoring;
mod prices;
mod settings;
