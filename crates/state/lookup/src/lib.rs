//! Finds the rows of SQL statements by key, by key range and by index.
//!
//! A [`Condition`] yields a [`KeySet`], directly or through a [`PrimaryKey`], and a [`Choice`] of
//! lookups in indexes. Both executors use those. A small statement then sends each node one
//! [`Request`] with its [`Selection`]s, and the node calls [`execute`].
//!
//! This crate is internal to Breccia. Its items can change in any release, unless a supported crate
//! re-exports them. See "API stability" in `docs/rust.md`.

mod condition;
mod index;
mod key_set;
mod primary_key;

mod decoder;
mod field;
mod state_column;

mod selection;

pub mod limits;

pub use condition::{Comparison, Condition, SortKey, Top};
pub use decoder::Decoder;
pub use field::{Field, KEY, TYPE, VALUE, VERSION, declared_columns, modifier_of, type_of};
pub use index::{Access, Accesses, Choice, NoIndex, Nominees, Sink, Source};
pub use key_set::{KeySet, hull};
pub use primary_key::{KeyAccess, KeyLimit, PrimaryKey};
pub use selection::{
    Answer, FieldOrder, Filter, Matcher, Pending, Refusal, Reply, Request, Row, SERVICE_ID, Search,
    Selected, Selection, Shape, Skipper, Snapshot, Stamp, decode_reply, encode_reply, execute,
};
pub use state_column::{NUMBER, StateColumn, read_state_cell};
