//! Reports on the state of the node and its cluster, for operators and for programs.

pub(crate) mod backlog;
pub mod doctor;
mod faults;
mod overdue;
pub mod overview;
mod services;
pub mod status;
mod storage;
mod tasks;
