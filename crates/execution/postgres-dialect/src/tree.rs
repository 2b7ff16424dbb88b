//! The typed tree of a query, in which every name, type and operator is resolved.
//!
//! Every value that a row carries has a [`ColumnId`] that is unique in the statement: the columns
//! of sources, and also group keys, aggregates, window calls and set-returning calls. A correlated
//! reference is therefore an ordinary [`ExprKind::Column`].

mod expr;
mod query;
mod scales;
mod visit;
mod walk;

pub use expr::{Column, ColumnId, Expr, ExprKind, RoutineRef, Subquery, SubqueryKind, When};
pub use query::{
    Aggregate, Body, Cte, CteId, Distinct, Frame, FrameBound, FrameUnit, GroupKey, Grouping,
    GroupingCall, Join, JoinKind, OrderKey, Origin, Output, Query, Select, SetCall, SetOperation,
    SetOperator, SortKey, Source, TableFunction, TableView, WindowCall,
};
pub(crate) use visit::{Part, Varying};
pub(crate) use walk::conjuncts;
