//! Corrections to DataFusion, where it returns a wrong result or rejects a valid query.
//!
//! `corrections/README.md` has a failing query for each fault, and says what to do after an upgrade.

pub(crate) mod dependencies;
pub(crate) mod exact;
pub(crate) mod filter_columns;
pub(crate) mod optimizer;
pub(crate) mod requirements;
pub(crate) mod subqueries;
pub(crate) mod sum;
pub(crate) mod unordered;
pub(crate) mod volatile;
pub(crate) mod windows;
