//! Corrections to DataFusion, where it returns a wrong result or rejects a valid query.
//!
//! `corrections/README.md` has a failing query for each fault, and says what to do after an upgrade.

pub(crate) mod arithmetic;
pub(crate) mod dependencies;
pub(crate) mod duplicates;
pub(crate) mod exact;
pub(crate) mod filter_columns;
pub(crate) mod instants;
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
pub(crate) mod unordered;
pub(crate) mod using;
pub(crate) mod volatile;
pub(crate) mod windows;
pub(crate) mod zones;

use datafusion::arrow::datatypes::DataType;
use datafusion::logical_expr::ScalarUDF;

/// Returns the function of this name that a correction inserts, for a call with this number of
/// arguments and this result. A function that is missing here cannot run on the shards.
pub(crate) fn inserted(name: &str, arguments: usize, result: &DataType) -> Option<ScalarUDF> {
    if name == "date_trunc" {
        return Some(truncate::date_trunc().as_ref().clone());
    }
    typing::inserted(name, arguments, result).or_else(|| arithmetic::named(name))
}
