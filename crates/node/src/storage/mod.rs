//! Local storage: the node's data directory, its databases and the replicas in them.

pub(crate) mod databases;
pub(crate) mod deriving;
pub(crate) mod directory;
pub(crate) mod disk_health;
mod error;
mod feed_progress;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod led;
pub(crate) mod local;
mod log_floor;
mod log_retention;
mod log_scrub;
pub(crate) mod maintenance;
pub(crate) mod open_files;
mod purges;
pub(crate) mod replica;
pub(crate) mod replicas;
pub(crate) mod row_locks;
mod scrub;
pub(crate) mod space;
mod start;
pub(crate) mod tails;
pub(crate) mod waits;

pub(crate) use error::StartError;
pub(crate) use start::{Dependencies, Handle, Options, start};
