//! Describes the filter, order and limit of a stage to `breccia-lookup`, which chooses its indexes.

mod operand;
mod plan;

pub(crate) use breccia_lookup::{
    Access, Accesses, Choice, Comparison, Condition, NoIndex, Sink, SortKey, Top,
};

pub(crate) use self::plan::{choose, last_filter, one_of, selection};
