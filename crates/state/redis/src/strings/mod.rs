//! The commands on string values.

pub(crate) mod edit;
pub(crate) mod get;
pub(crate) mod increment;
pub(crate) mod lcs;
pub(crate) mod set;
