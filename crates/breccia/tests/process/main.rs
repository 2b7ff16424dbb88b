//! The built binary: nodes on free ports, and commands against them.

#![allow(clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests panic")]

mod backup;
mod backup_stores;
mod browsers;
mod client;
mod cluster;
mod collections;
mod console;
mod crash;
mod disk;
mod export;
mod flights;
mod full_disk;
mod headlines;
mod import;
mod interop;
mod isolation;
mod lines;
mod links;
mod load;
mod manual;
mod memory;
mod monitoring;
mod observing;
mod peers;
mod pipelines;
mod power;
mod redis_clients;
mod released;
mod rust_client;
mod security;
mod serve;
mod services;
mod splits;
mod sql_clients;
mod sql_compare;
mod standalone;
mod statistics;
mod strain;
mod upgrade;
