//! The limits of queries.

use std::time::Duration;

/// Rows in a batch that is handed from one operator to the next.
pub(crate) const BATCH_ROWS: usize = 8_192;
/// Rows in a batch that is read for a page, if the query may make each row longer.
pub(crate) const WIDE_BATCH_ROWS: usize = 512;
/// Bytes of rows after which a batch is full, however few they are.
pub(crate) const BATCH_BYTES: usize = 4 << 20;
/// Bytes that a stage may use in one shard, including its result.
pub(crate) const STAGE_MEMORY_BYTES: usize = 64 << 20;
/// Bytes of rows that a shard returns at a time, if a stage may return many rows.
pub(crate) const PAGE_BYTES: usize = 4 << 20;
/// The size to which pages shrink when memory is short.
pub(crate) const PAGE_BYTES_MIN: usize = 128 << 10;
/// Smaller pages are read row by row, because cached columns come in larger segments.
pub(crate) const SEGMENTED_PAGE_BYTES_MIN: usize = 1 << 20;
/// Bytes of a batch that is returned to the client, unless one row is larger.
pub(crate) const RESULT_BATCH_BYTES: usize = 1 << 20;
/// Bytes that an operator should compute from one slice of its input.
pub(crate) const SLICE_BYTES: usize = 8 << 20;
/// Bytes that an output batch of a join should have.
pub(crate) const JOIN_BATCH_BYTES: usize = 2 << 20;
/// The maximum number of sorted files that are merged at once, each of which is open meanwhile.
pub(crate) const MERGED_FILES_MAX: usize = 32;
/// Rows that are gathered at once. A stage that may return more is gathered in pages.
pub(crate) const ROWS_AT_ONCE_MAX: usize = 1_000;
/// Shards that are paged through at the same time.
pub(crate) const SHARDS_PAGED_AT_ONCE: usize = 4;
/// How often a query starts again because it has lost a snapshot.
pub(crate) const RESTARTS_MAX: usize = 3;
/// How long a shard may count rows for the estimate of a join's input.
pub(crate) const SAMPLE_TIME_MAX: Duration = Duration::from_millis(250);
/// How long a join waits for the estimate of a shard.
pub(crate) const SAMPLE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Scans that a query samples to order its joins.
pub(crate) const SAMPLED_SCANS_MAX: usize = 128;
/// Samples that a node keeps, each of which takes less than 512 bytes.
pub(crate) const SAMPLES_KEPT: usize = 4_096;
/// How long a sample is used before the rows of its scan are counted again.
pub(crate) const RECOUNT_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Relations for which all orders are compared. More are joined greedily.
pub(crate) const EXHAUSTIVE_RELATIONS_MAX: usize = 10;
/// Relations that are ordered together. The joins above them keep their order.
pub(crate) const ORDERED_RELATIONS_MAX: usize = 64;
/// Conditions between the relations that are ordered together.
pub(crate) const ORDERED_CONDITIONS_MAX: usize = 512;
/// Rows of a build side whose keys a join may send as lookups.
pub(crate) const JOIN_LOOKUP_KEYS_MAX: usize = 4_096;
/// A join looks its keys up only if a scan would read this many rows for each seek.
pub(crate) const SCANNED_ROWS_PER_SEEK: usize = 100;
/// The maximum number of filters that joins send with one stage.
pub(crate) const JOIN_SIEVES_MAX: usize = 4;
/// Bytes that one call of a function may produce, for all rows of a batch together.
pub(crate) const FUNCTION_BYTES_MAX: usize = 64 << 20;

/// The centroids of an approximate percentile. Each group reserves 16 bytes for each.
pub(crate) const CENTROIDS_MAX: i64 = 1000;
/// Bytes of the operators that are sent to the shards for one stage. Operators that exceed a limit
/// of fragments run on the gateway.
pub(crate) const FRAGMENT_BYTES_MAX: usize = 8 << 20;
/// Columns, constants and operations in the expressions of a fragment.
pub(crate) const FRAGMENT_NODES_MAX: usize = 1 << 17;
/// Levels of an expression in a fragment.
pub(crate) const FRAGMENT_DEPTH_MAX: usize = 3_000;
/// Bytes that all queries on a node may use together, however small its memory budget is.
pub(crate) const SHARED_BYTES_MIN: usize = 128 << 20;
/// Bytes that a query is charged for its plan, and how many more for each unit of its weight.
pub(crate) const PLAN_BYTES: (usize, usize) = (64 << 10, 64);
/// Bytes that a query is charged for each column and each node of an expression in its plan.
pub(crate) const PLAN_NODE_BYTES: usize = 192;
/// Selects in a translation, which has several for each of the client's.
pub(crate) const TRANSLATED_SELECTS_MAX: usize = 512;
/// Joins in a query, and also its set operations. Each one can add a level to the plan.
pub(crate) const JOINS_MAX: usize = 64;
/// ANDs and ORs in a query. The optimizer can join them all into one chain, however they were
/// grouped.
pub(crate) const CONNECTIVES_MAX: usize = 2_500;
/// Operators in a plan, counting those of a `with` query for each use.
pub(crate) const PLAN_OPERATORS_MAX: usize = 4_096;
/// Operators on one path through a plan. Each is started from within its parent.
pub(crate) const PLAN_DEPTH_MAX: usize = 512;
/// Columns and nodes of expressions in a plan.
pub(crate) const PLAN_NODES_MAX: usize = 400_000;
/// Nodes that the optimizer may add to a plan by repeating expressions.
pub(crate) const PLAN_COPIES_MAX: usize = 50_000;
/// How long a query without a deadline waits for a turn.
pub(crate) const TURN_WAIT_MAX: Duration = Duration::from_secs(600);
/// How long a query waits for memory at a time, unless its deadline is earlier.
pub(crate) const MEMORY_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a stage waits for memory before it gives up its thread and is retried.
pub(crate) const STAGE_MEMORY_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a result may be left unread before it can be cancelled for its memory.
pub(crate) const UNREAD_GRACE: Duration = Duration::from_secs(1);
/// How long all pauses of a client may add up to before its result can be canceled.
pub(crate) const UNREAD_GRACE_IN_TOTAL: Duration = Duration::from_secs(5);
/// Queries that may wait for a turn.
pub(crate) const QUERIES_WAITING_MAX: usize = 1_024;
/// Queries that may wait for a turn to sort, join or buffer whole tables.
pub(crate) const LARGE_QUERIES_WAITING_MAX: usize = 128;
/// A buffered result of at most this size never waits for other buffers.
pub(crate) const BUFFER_BYTES_FREE: usize = 64 << 10;

/// Index entries that a lookup may read in one shard, however large the table is.
pub(crate) const LOOKUP_ENTRIES_MAX: usize = 65_536;

/// The resources for queries on a node.
///
/// All queries and stages on the node together use at most 1.2 times `memory_bytes` times
/// `queries_at_once`, or 128 MiB if that is more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Bytes that the sorts, joins and aggregations of one query may use on the node that received
    /// it. A query that needs more spills to disk, or fails if the node has no disk for queries.
    /// With a disk, each operator can get a small share even if the others have used all of this.
    pub memory_bytes: usize,
    /// Queries that may compute their first rows at a time; the others wait. The same number may
    /// start to scan whole tables, and the same number may sort or join them. A query whose rows
    /// are being read does not count.
    pub queries_at_once: usize,
}

impl Limits {
    /// Bytes for all queries and stages together.
    pub(crate) fn shared_bytes(self) -> usize {
        let of_operators = self.memory_bytes.saturating_mul(self.queries_at_once.max(1));
        // The upper bound keeps sums of reservations from overflowing.
        of_operators.saturating_add(of_operators / 5).clamp(SHARED_BYTES_MIN, usize::MAX / 4)
    }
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
        let page = include_str!("../../../../docs/limits.md").replace(',', "");
        let queries_at_once = Limits::default().queries_at_once;
        assert_eq!(QUERIES_WAITING_MAX, 1_024);
        for row in [
            format!("| concurrent queries computing their first rows | {queries_at_once}, "),
            format!(
                "| {PLAN_OPERATORS_MAX} operators in {PLAN_DEPTH_MAX} levels; {PLAN_NODES_MAX} \
                 columns and expressions |"
            ),
            format!("| {JOINS_MAX} joins, {JOINS_MAX} unions, {CONNECTIVES_MAX} `and` and `or` |"),
            format!("up to their deadlines, or for {} min", TURN_WAIT_MAX.as_secs() / 60),
            format!("| queued queries | 1,024, and {LARGE_QUERIES_WAITING_MAX} "),
            format!("30% of `--memory`, at least {} MiB |", SHARED_BYTES_MIN >> 20),
            format!("waits for up to {} s", MEMORY_WAIT_MAX.as_secs()),
            format!(
                "| {} s at a time, or {} s in total |",
                UNREAD_GRACE.as_secs(),
                UNREAD_GRACE_IN_TOTAL.as_secs()
            ),
            format!("| memory per query and shard | {} MiB |", STAGE_MEMORY_BYTES >> 20),
            format!("| centroids of `approx_percentile_cont` | {CENTROIDS_MAX} |"),
            format!("for a batch of rows | {} MiB |", FUNCTION_BYTES_MAX >> 20),
        ] {
            assert!(page.contains(&row.replace(',', "")), "docs/limits.md lacks {row:?}");
        }
    }
}
