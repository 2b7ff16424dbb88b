//! Reports on the state of the node and its cluster, for operators and for programs.

pub mod doctor;
pub(crate) mod overdue;
pub mod overview;
pub mod status;
mod storage;
