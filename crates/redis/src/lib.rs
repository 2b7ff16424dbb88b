//! Redis's commands: how they are read, what they do to rows, and what they reply. A Redis key is a
//! row of the table `redis`.
//!
//! A folder is a family of commands. Each of its files begins with its part of the command
//! [`table`], and has what its commands do: [`parse`](table) makes a [`Command`] of the words that a
//! client sent, which shows rows that were read, or is carried out in the log of a shard, on every
//! replica ([`apply`]).
//!
//! Nothing here knows a connection or a node: those are in `breccia_server::resp`, which also
//! answers what is asked of them.
//!
//! # A new command
//!
//! It is a line in the table of its family, and a function:
//!
//! * `parse(f)` for a read: `f` checks the words, and says what is shown of a row. `STRLEN` is a
//!   small one.
//! * `apply(level, f)` for a write: `f` has the rows, the keys and the other words, and runs on every
//!   replica. It must do the same on all, so the command's timestamp is its only clock. The level is a
//!   new one ([`breccia_types::Level`]): until all nodes have it, the command is refused.
//!   Without the flag `DENY_OOM` it is taken on a full disk, too. `DELIFEQ` is a small one.
//!
//! `docs/redis.md` lists it. `parse_tests.rs` tests what it reads and shows, and `crates/server/tests/resp.rs` calls it.

pub mod arguments;
pub mod encoder;
pub mod glob;
pub mod limits;
pub mod parser;

pub mod command;
pub mod error;
pub mod reply;
pub mod slots;
pub mod table;

pub mod bits;
pub mod connection;
pub mod hyperloglog;
pub mod keys;
pub mod server;
pub mod strings;
pub mod tables;

mod apply;
pub mod codec;
pub mod number;

mod float;
mod inline;
mod rows;

pub use apply::apply;
pub use command::{Command, Parsed};
pub use error::ReplyError;

#[cfg(test)]
mod parse_tests;
#[cfg(test)]
mod tests;
