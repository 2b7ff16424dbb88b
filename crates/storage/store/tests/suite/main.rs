//! The storage engines and the log, through their public interfaces.

#![allow(clippy::expect_used, clippy::indexing_slicing, clippy::panic, reason = "tests panic")]

mod bed;
mod brief;
mod conformance;
mod durability;
mod emptiness;
mod entries;
mod foreign;
mod generation_model;
mod generations;
mod generations_on_disk;
mod link_order;
mod log;
mod model;
mod page_cache;
mod queues;
mod retention;
mod rocksdb_facts;
mod segments;
mod space;
mod splits;
mod stats;
mod verification;
