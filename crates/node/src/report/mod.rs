//! How the node and its cluster stand, for people and for programs.

pub(crate) mod audit;
pub mod doctor;
pub(crate) mod health;
pub(crate) mod overdue;
pub mod overview;
pub mod status;
mod storage;
