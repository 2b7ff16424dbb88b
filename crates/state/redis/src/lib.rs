//! The Redis protocol, RESP2 and RESP3: connections, commands, their effects on rows and their
//! replies. A Redis key is a row of the table of its database, such as `redis`.
//!
//! Each family of commands has a module, whose files start with their part of the command table,
//! followed by the implementation. There are two ways from a client's arguments to the rows:
//!
//! * A command on strings or keys is parsed into a `Command`, which either encodes rows that were
//!   read, or goes through the log of a shard in an encoding of its own ([`apply`]).
//! * Any command can travel to a shard as words, in a [command list](batch), and is parsed there.
//!   Collections, transactions, scripts and the databases 1 to 15 all work this way.
//!
//! [`front`] handles the connections. It accesses the node through a trait, because the node
//! depends on this crate to apply commands. In database 0, reads and deletes of strings may span
//! slots; a command that must be atomic may not.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.
//!
//! # A new command
//!
//! Add a line with `execute(f)` to the table of the command's family (with the version `""` if Redis
//! does not have the command). `f` receives the rows and the arguments, and encodes the reply.
//! `hashes.rs` has small examples.
//!
//! * A command with the flag `READ` runs on one state of a shard. Any other runs on every replica,
//!   and so does a read in a transaction or a script. `f` must therefore be deterministic: the
//!   command's timestamp is its only clock, and `Rows::random` its only source of chance.
//! * If `f` returns an error, its writes are undone.
//! * Scripts can store replies, so a new command, and any change to a reply or to the work that a
//!   command is charged, needs [a new feature level](breccia_types::Level#adding-a-level). A command
//!   list carries the level whose rules it follows, and `table/levels.rs` keeps the earlier
//!   definitions.
//! * The client needs permission to read and write the keys of a write, or only to write them if
//!   the command has the flag `BLIND`. Without the flag `DENY_OOM`, a write is accepted even if the
//!   disk is full.
//!
//! List the command in `docs/redis.md`, and add a conversation with Redis to `testdata`.

pub mod front;
pub mod limits;

mod arguments;
mod encoder;
mod inline;
mod parser;

mod command;
mod error;
mod slots;
mod table;

mod bits;
mod blocking;
mod connection;
mod functions;
mod geo;
mod hashes;
pub mod hyperloglog;
mod keys;
mod lists;
pub mod messages;
mod sampling;
mod scripts;
mod server;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
mod tables;
mod tracking;

mod apply;
pub mod batch;
pub mod codec;
pub mod reply;
mod run;

mod collection;
mod expiries;
mod rdb;
mod rows;
pub mod transfer;
pub mod upkeep;

mod float;
mod glob;
pub mod members_scan;
pub mod number;

pub use apply::apply;
use command::{Command, Parsed};
use error::ReplyError;

#[cfg(test)]
mod bitmap_tests;
#[cfg(test)]
mod field_expiry_tests;
#[cfg(test)]
mod level_tests;
#[cfg(test)]
mod list_tests;
#[cfg(test)]
mod parse_tests;
#[cfg(test)]
mod tests;
