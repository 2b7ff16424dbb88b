//! How the node and its cluster stand, for people and for programs.

pub mod doctor;
pub(crate) mod overdue;
pub mod overview;
pub mod status;
mod storage;
