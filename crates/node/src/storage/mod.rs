//! Local storage: the node's data directory, its databases and the replicas in them.

pub(crate) mod databases;
mod deriving;
pub(crate) mod directory;
pub(crate) mod maintenance;
pub(crate) mod replica;
pub(crate) mod replicas;
mod scrub;
mod start;

pub(crate) use start::{Handle, Options, start};
