//! Reports on the state of the node and its cluster, for operators and for programs.

pub(crate) mod backlog;
mod backups;
pub(crate) mod certificates;
pub mod doctor;
mod faults;
mod indexes;
mod locks;
mod maintenance;
pub(crate) mod methods;
mod overdue;
pub mod overview;
mod passes;
pub(crate) mod programs;
mod services;
mod serving;
mod settings;
mod shard_keys;
pub(crate) mod snapshots;
mod space;
pub mod status;
mod storage;
mod tables;
mod tasks;
mod transactions;
mod zones;
