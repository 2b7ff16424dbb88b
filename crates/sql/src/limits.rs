//! What a query may take.

/// Rows in a batch that is handed from one operator to the next.
pub(crate) const BATCH_ROWS: usize = 8_192;
/// The same where they are read for a page, and the query may make each of them longer.
pub(crate) const WIDE_BATCH_ROWS: usize = 512;
/// Bytes of rows after which a batch is full, however few they are.
pub(crate) const BATCH_BYTES: usize = 4 << 20;
/// Bytes that a stage may take in one shard, its result included.
pub(crate) const STAGE_MEMORY_BYTES: usize = 64 << 20;
/// Bytes of rows that a shard gives at a time, where a stage is rows and there may be many.
pub(crate) const PAGE_BYTES: usize = 4 << 20;
/// So many rows are gathered at once; what may have more is gathered in pages.
pub(crate) const ROWS_AT_ONCE_MAX: usize = 1_000;
/// Shards that are paged through at the same time.
pub(crate) const SHARDS_PAGED_AT_ONCE: usize = 4;
/// Bytes that one call of a function may come to, for all rows of a batch together.
pub(crate) const FUNCTION_BYTES_MAX: usize = 64 << 20;
/// Functions that may come to as much in one query. If it calls more, batches have fewer rows, and
/// each call has as much less.
pub(crate) const FUNCTIONS_AT_ONCE: usize = 8;
/// Pairs of letters that one call of a function may compare: about ten seconds'.
pub(crate) const FUNCTION_STEPS_MAX: f64 = 1e10;
/// Bytes of a query's text.
pub(crate) const QUERY_BYTES_MAX: usize = 256 << 10;
/// Plans that a node keeps, so that it need not plan a query anew for each of its shards.
pub(crate) const PLANS_KEPT: usize = 64;
/// A plan that is longer as text is kept only until the next query.
pub(crate) const PLAN_TEXT_BYTES_MAX: usize = 16 << 10;

/// What queries may take at the node that was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of memory for what is gathered, joined, sorted and grouped there. A query that
    /// needs more ends with an error.
    pub memory_bytes: usize,
    /// Queries that run at a time. The others wait for their turn.
    pub queries_at_once: usize,
}

impl Default for Limits {
    /// Four queries of 128 MiB.
    fn default() -> Self {
        Self { memory_bytes: 128 << 20, queries_at_once: 4 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_these_limits() {
        let page = include_str!("../../../docs/limits.md");
        let queries_at_once = Limits::default().queries_at_once;
        for row in [
            format!("| text of a query | {} KiB |", QUERY_BYTES_MAX >> 10),
            format!("| queries at a time on a node | {queries_at_once} |"),
            format!("| memory of a query on each shard | {} MiB |", STAGE_MEMORY_BYTES >> 20),
            format!("and similar functions | {} MiB |", FUNCTION_BYTES_MAX >> 20),
        ] {
            assert!(page.contains(&row), "docs/limits.md lacks {row:?}");
        }
    }
}
