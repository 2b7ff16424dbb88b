//! The limits of lookups and selections.

/// Ranges of an index that a lookup reads. Beyond that, ranges are joined with the gaps between them.
pub(crate) const LOOKUP_RANGES_MAX: usize = 8_192;
/// Bytes of the bounds of those ranges.
pub(crate) const LOOKUP_BOUNDS_BYTES_MAX: usize = 1 << 20;
/// Index entries that a lookup may read in one shard, however small the table is.
pub const LOOKUP_ENTRIES_MIN: usize = 2_048;
/// Beyond that, a lookup may read one entry for this many rows that a scan would read.
pub(crate) const SCANNED_ROWS_PER_ENTRY: u64 = 100;
/// Bytes of the keys that a lookup collects in one shard.
pub const LOOKUP_KEY_BYTES_MAX: usize = 8 << 20;
/// The number of ranges that conditions on a primary key yield, times the number of its columns.
pub(crate) const KEY_INTERVALS_MAX: usize = 32_768;

/// Rows in the answer to a request.
pub const SELECTED_ROWS_MAX: usize = 4_096;
/// Bytes of the values of those rows.
pub const SELECTED_BYTES_MAX: usize = 1 << 20;
/// The work of one request on one node, where a short row is one step.
pub(crate) const STEPS_MAX: usize = 16_384;
/// The steps that a request may take on a thread that must not block.
pub(crate) const STEPS_AT_ONCE_MAX: usize = 1_024;
/// The steps that a seek in one shard counts as.
pub(crate) const STEPS_PER_SEEK: usize = 4;
/// The bytes of a row that count as a further step.
pub(crate) const BYTES_PER_STEP: usize = 512;
/// The tests of a filter that count as a further step for each row.
pub(crate) const TESTS_PER_STEP: usize = 32;
/// The comparisons that a pattern of `like` may need, and that count as a further step.
pub(crate) const COMPARISONS_PER_STEP: usize = 8_192;
/// Rows that a node reads of a table before it concludes that the table is not small.
pub(crate) const SMALL_TABLE_ROWS_MAX: usize = 1_024;
