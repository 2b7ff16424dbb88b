//! The entries of indexes on tables: one for each row and index, in the shard of the row.
//!
//! ```text
//! 00 00 00 06 | index u32 | values | row key | slot u16   -> an empty row with the row's expiry
//! ```
//!
//! Entries sort by their values, with nulls last, and then by the row's key. The entry of a *misfit*,
//! a row whose values are unknown or do not fit the columns, has no values and sorts first.
//!
//! An entry only nominates a row, which a query then reads and filters. A surplus entry is therefore
//! harmless, but no entry may be missing.

mod bounds;
mod encoder;
mod layout;
mod maintain;
#[cfg(test)]
mod tests;

pub use self::bounds::{Prefix, bounds_of_index, bounds_of_misfits, bounds_of_prefix};
pub use self::encoder::{Encoder, StoredEntry};
pub use self::layout::{EntryRef, TEXT_BYTES_MAX, ValueEnd, put_row_key, put_value};
pub(crate) use self::maintain::{IndexedTables, Maintainer};
