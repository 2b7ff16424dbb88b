//! The Redis protocol, RESP2 and RESP3: its connections, and what its commands do to rows and reply. A Redis
//! key is a row of the table `redis`.
//!
//! A folder is a family of commands. Each of its files begins with its part of the command
//! table, and has what its commands do: `parse` makes a `Command` of the words that a
//! client sent, which shows rows that were read, or is carried out in the log of a shard, on every
//! replica ([`apply`]).
//!
//! [`front`] has the connections. It reaches the node by a trait, because the node needs this crate to apply
//! commands. Reads and deletes may span slots; a write that must be atomic may not.
//!
//! # A new command
//!
//! It is a line in the table of its family (with the version `""` if Redis lacks it), and a function:
//!
//! * `parse(f)` for a read: `f` checks the words, and says what is shown of a row. `STRLEN`, in
//!   `strings/get.rs`, is a small one.
//! * `logged(level, f)` for a write: `f` has the rows, the keys and the other words, and runs on every
//!   replica. `DELIFEQ`, in `keys/mod.rs`, is a small one.
//!   - It must do the same on all, so the command's timestamp is its only clock.
//!   - A refusal undoes nothing: it checks everything before it writes.
//!   - Its level is [a new one](breccia_types::Level#a-new-level): until all nodes have it, the command is refused.
//!   - Its caller needs the rights to read and to write its keys. Without the flag `DENY_OOM` it is taken on a
//!     full disk, too.
//!
//! Writes such as SET and INCRBY have a variant of `StringWrite` and their own bytes in the log. A new one needs
//! neither.
//!
//! `docs/redis.md` lists the command, and `crates/server/tests/resp.rs` tests it with a table of lines and replies.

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
