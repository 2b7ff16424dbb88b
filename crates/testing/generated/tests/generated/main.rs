//! Generated services, servers and clients, as an application uses them.

#![allow(clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests panic")]

mod alone;
mod bank;
mod names;
mod protocols;
mod watches;
mod workflows;
