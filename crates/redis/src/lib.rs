//! The Redis protocol, RESP2 and RESP3: connections, commands, their effects on rows and their
//! replies. A Redis key is a row of the table `redis`.
//!
//! Each directory is a family of commands. Each of its files starts with its part of the command
//! table, followed by the implementation. `parse` turns the arguments that a client sent into a
//! `Command`, which either encodes rows that were read, or goes through the log of a shard and is
//! executed on every replica ([`apply`]).
//!
//! [`front`] handles the connections. It accesses the node through a trait, because the node
//! depends on this crate to apply commands. Reads and deletes may span slots; a write that must be
//! atomic may not.
//!
//! This crate is internal to Breccia. Items that were added after version 0.1.0 can change in any
//! release, unless a supported crate re-exports them. See "API stability" in `docs/rust.md`.
//!
//! # A new command
//!
//! Add a line to the table of the command's family (with the version `""` if Redis does not have
//! the command), and a function:
//!
//! * `parse(f)` for a read: `f` validates the arguments, and determines the reply for a row.
//!   `STRLEN`, in `strings/get.rs`, is a small example.
//! * `logged(level, f)` for a write: `f` receives the rows, the keys and the other arguments, and
//!   runs on every replica. `DELIFEQ`, in `keys/mod.rs`, is a small example.
//!   - `f` must be deterministic, so the command's timestamp is its only clock.
//!   - A rejection undoes nothing, so `f` must check everything before it writes.
//!   - The command needs [a new feature level](breccia_types::Level#adding-a-level), and is
//!     rejected until all nodes support that level.
//!   - The client needs permission to read and write the keys. Without the flag `DENY_OOM`, the
//!     command is accepted even if the disk is full.
//!
//! Writes such as SET and INCRBY have their own variant of `StringWrite` and their own encoding in
//! the log. A new write command needs neither.
//!
//! List the command in `docs/redis.md`, and test it with a table of commands and replies in
//! `crates/server/tests/resp.rs`.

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
mod connection;
pub mod hyperloglog;
mod keys;
mod server;
mod strings;
mod tables;

mod apply;
pub mod codec;
mod rows;

mod float;
mod glob;
pub mod number;

pub use apply::apply;
use command::{Command, Parsed};
use error::ReplyError;

#[cfg(test)]
mod parse_tests;
#[cfg(test)]
mod tests;
