//! The indexes of a table that is copied, loaded or altered.

pub mod builds;
pub mod definitions;
