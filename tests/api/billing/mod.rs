//! Budgets, prices and daily usage.

mod budgets;
mod copies;
mod daily;
mod deletion;
mod earmarks;
mod endings;
mod itemized;
mod keys;
mod monitoring;
mod paid;
mod prices;
mod remaining;
mod settings;
mod tenants;
