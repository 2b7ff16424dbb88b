//! What every command of the command line needs: its arguments, its connection to a node, its
//! output and its exit code.
//!
//! Results go to standard output. Progress, questions and warnings go to standard error. A
//! [`Failure`](exit::Failure) carries the exit code that tells a script what to do next.
//!
//! This crate is internal to Breccia. Its items can change in any release. See "API stability" in
//! `docs/rust.md`.

pub mod exit;
pub mod signals;

pub mod client;
pub mod login;

pub mod bench;
pub mod payload;
pub mod units;

pub mod confirm;
pub mod output;
pub mod progress;
pub mod table_view;
