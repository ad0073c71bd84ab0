//! Tests of a single node as a process.

mod access;
mod audit;
mod backup;
mod bounds;
mod configs;
mod demo;
mod floods;
mod heavy_reads;
mod history;
mod idle;
mod logging;
mod monitoring;
mod names;
mod overload;
mod secrets;
mod start_and_stop;
mod tls;
mod web;
