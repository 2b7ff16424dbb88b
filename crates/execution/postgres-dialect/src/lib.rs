//! PostgreSQL's SQL: the names and types in a statement, its translation, and the catalog.
//!
//! [`parse`] reads statements, and [`analyze()`] resolves a query into a typed [`tree`]. A small
//! query runs in [`local`]. [`translate()`] turns any other into a plan for the engine.
//!
//! This crate is internal to Breccia. Its items can change in any release, unless a supported crate
//! re-exports them. See "API stability" in `docs/rust.md`.

pub mod statement;
pub mod syntax;

mod analyze;
pub mod template;
pub mod tree;

pub mod catalog;
pub mod ddl;
pub mod own;

pub mod effects;
pub mod evaluate;
pub mod explain;
pub mod local;
pub mod locking;
pub mod reading;
pub mod translate;
pub mod write;

pub use analyze::{Analyzed, UNTYPED_LIST, analyze, analyze_with_literals};
pub use catalog::{Catalog, Scope, Session, SystemTable, TableColumn, Unlisted, UserTable};
pub use evaluate::{Environment, evaluate};
pub use local::Budget;
pub use statement::{Statement, parse};
pub use syntax::QuerySyntax;
pub use translate::{Translation, translate};
