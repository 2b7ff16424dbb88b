//! Corrections to DataFusion, where it returns a wrong result or rejects a valid query.
//!
//! `corrections/README.md` has a failing query for each fault, and says what to do after an upgrade.

pub(crate) mod arithmetic;
pub(crate) mod dependencies;
pub(crate) mod duplicates;
pub(crate) mod exact;
pub(crate) mod filter_columns;
pub(crate) mod instants;
pub(crate) mod join_keys;
pub(crate) mod mixed;
pub(crate) mod negation;
pub(crate) mod optimizer;
pub(crate) mod order;
pub(crate) mod percentile;
pub(crate) mod requirements;
pub(crate) mod set_operations;
pub(crate) mod subqueries;
pub(crate) mod sum;
pub(crate) mod ties;
pub(crate) mod truncate;
pub(crate) mod tuples;
pub(crate) mod type_names;
pub(crate) mod typing;
pub(crate) mod using;
pub(crate) mod volatile;
pub(crate) mod windows;
pub(crate) mod zones;
