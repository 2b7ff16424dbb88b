//! The schemas of typed tables, their keys and rows, and the programs that shards evaluate.
//!
//! Every replica runs this code while it applies the log, so accepting, rejecting or computing
//! anything differently needs a new feature level. The fixtures in `testdata` record the rules.
//!
//! This crate is internal to Breccia. Its items can change in any release, unless a supported crate
//! re-exports them. See "API stability" in `docs/rust.md`.

mod column;
mod foreign_key;
mod identity;
mod index;
mod object;
mod schema;
mod shard_key;
mod unique;

mod alteration;
mod change;
mod conversion;
mod draft;

mod extreme;
mod import;
mod json;
mod key;
mod member;
mod packed;
mod presenter;
mod row;

pub mod limits;
mod program;
mod violation;

#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use breccia_postgres_values::Context;
pub use breccia_postgres_values::{
    Error, Modifier, Result, SqlState, Type, Value, quote_identifier,
};
pub use breccia_types::edit::UniqueValue;
pub use breccia_types::locator::{Lineage, Locator};

pub use alteration::Alteration;
pub use change::{Change, Retyping, Rewrite};
pub use column::{Column, ColumnDefault, ColumnId, DefaultKind, Generation};
pub use draft::{committed_revision, is_draft};
pub use extreme::parse_extreme;
pub use foreign_key::{ForeignKey, Reaction, Referrer, Timing};
pub use identity::{Identity, IdentityKind, Steps};
pub use index::{Formula, IndexForm, IndexKey, KeySource, ReadColumn, SqlIndex};
pub use key::{KeyCodec, KeyRange, generate_key};
pub use object::{Comment, Commented, Domain, Object, Reference, SeenColumn, SequenceOwner, View};
pub use packed::{PackedRow, damaged};
pub use presenter::Presenter;
pub use program::{Assignment, Function, Inputs, Program, put_values, take_values};
pub use row::RowEncoder;
pub use schema::{Check, Key, Schema, TemplatePart};
pub use unique::Unique;
pub use violation::{error_of, violation};

/// The settings of every computation, which must not depend on a session.
static CONTEXT: LazyLock<Context> = LazyLock::new(Context::default);
