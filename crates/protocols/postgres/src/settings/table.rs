//! The one table of settings behind `set`, `show`, `set_config` and `pg_settings`.

use super::kind::Kind::{
    self, Bool, Choice, DateStyle, Encoding, Fixed, Integer, Label, ReadOnly, Real, Subset, Text,
    User, Zone,
};
use super::kind::{MEMORY, TIME};

pub(super) struct Definition {
    pub(super) name: &'static str,
    pub(super) default: &'static str,
    pub(super) kind: Kind,
    pub(super) description: &'static str,
}

const COUNT: Kind = Integer { min: 0, max: i32::MAX, units: &[] };
const DIGITS: Kind = Integer { min: -15, max: 3, units: &[] };
const BYTEA_STYLES: Kind = Choice(&["hex", "escape"]);
const COMMIT_LEVELS: Kind = Choice(&["on", "off", "local", "remote_write", "remote_apply"]);
const EXECUTORS: Kind = Kind::Choice(&["auto", "analytical"]);
const CONSISTENCY: Kind = Choice(&["linearizable", "snapshot"]);
const INTERVAL_STYLES: Kind = Subset(
    &Choice(&["postgres", "postgres_verbose", "sql_standard", "iso_8601"]),
    &["postgres", "iso_8601"],
);
const REPLICATION_ROLES: Kind =
    Subset(&Choice(&["origin", "replica", "local"]), &["origin", "local"]);
const ISOLATION: Kind =
    Choice(&["serializable", "repeatable read", "read committed", "read uncommitted"]);
const TABLESPACES: Kind = Subset(&Text, &["", "pg_default"]);
const PLAN_MODES: Kind = Choice(&["auto", "force_generic_plan", "force_custom_plan"]);
const SEVERITIES: Kind = Choice(&[
    "debug5", "debug4", "debug3", "debug2", "debug1", "log", "info", "notice", "warning", "error",
]);

pub(super) const DEFAULT_SEARCH_PATH: &str = "\"$user\", public";

/// Describes a setting that tools change routinely, and on which no result depends.
const IGNORED: &str = "Accepted for compatibility; has no effect.";

/// Sorted by their names in lower case.
pub(super) const DEFINITIONS: &[Definition] = &[
    define("application_name", "", Label, "The name that the client gives itself."),
    define("array_nulls", "on", Fixed(&Bool), "NULL in an array literal is a null."),
    define("block_size", "8192", ReadOnly(&COUNT), "The unit of relpages, in bytes."),
    define("breccia.allow_partial", "off", Bool, "Skips unavailable shards with a warning."),
    define("breccia.consistency", "linearizable", CONSISTENCY, "The consistency of each query."),
    define("breccia.executor", "auto", EXECUTORS, "The engine that runs small statements."),
    define("breccia.max_staleness", "0", TIME, "How stale rows may be; 0 is linearizable."),
    define("breccia.non_atomic", "off", Bool, "Lets a write of any size commit in parts."),
    define("breccia.short_writes", "on", Bool, "Shards evaluate simple writes themselves."),
    define("breccia.skip_unfit_rows", "off", Bool, "Skips rows that do not fit, with a warning."),
    define("breccia.strict", "on", Fixed(&Bool), IGNORED),
    define("bytea_output", "hex", Fixed(&BYTEA_STYLES), "The text form of bytea."),
    define("check_function_bodies", "on", Bool, IGNORED),
    define("client_encoding", "UTF8", Encoding, "The encoding of the client's text."),
    define("client_min_messages", "notice", SEVERITIES, "The lowest severity that is sent."),
    define("constraint_exclusion", "partition", Choice(&["partition", "on", "off"]), IGNORED),
    define("cpu_index_tuple_cost", "0.005", Real, IGNORED),
    define("cpu_operator_cost", "0.0025", Real, IGNORED),
    define("cpu_tuple_cost", "0.01", Real, IGNORED),
    define("cursor_tuple_fraction", "0.1", Real, IGNORED),
    define("DateStyle", "ISO, MDY", DateStyle, "The text form of dates."),
    define("deadlock_timeout", "1000", TIME, IGNORED),
    define("default_statistics_target", "100", COUNT, IGNORED),
    define("default_table_access_method", "heap", Fixed(&Text), IGNORED),
    define("default_tablespace", "", TABLESPACES, IGNORED),
    define("default_toast_compression", "pglz", Choice(&["pglz", "lz4"]), IGNORED),
    define("default_transaction_deferrable", "off", Bool, IGNORED),
    define("default_transaction_isolation", "read committed", ISOLATION, "The initial isolation."),
    define("default_transaction_read_only", "off", Bool, "New transactions are read-only."),
    define("default_with_oids", "off", Fixed(&Bool), "Rows have no OIDs."),
    define("effective_cache_size", "4194304", MEMORY, IGNORED),
    define("effective_io_concurrency", "16", COUNT, IGNORED),
    define("enable_async_append", "on", Bool, IGNORED),
    define("enable_bitmapscan", "on", Bool, IGNORED),
    define("enable_gathermerge", "on", Bool, IGNORED),
    define("enable_hashagg", "on", Bool, IGNORED),
    define("enable_hashjoin", "on", Bool, IGNORED),
    define("enable_incremental_sort", "on", Bool, IGNORED),
    define("enable_indexonlyscan", "on", Bool, IGNORED),
    define("enable_indexscan", "on", Bool, IGNORED),
    define("enable_material", "on", Bool, IGNORED),
    define("enable_memoize", "on", Bool, IGNORED),
    define("enable_mergejoin", "on", Bool, IGNORED),
    define("enable_nestloop", "on", Bool, IGNORED),
    define("enable_parallel_append", "on", Bool, IGNORED),
    define("enable_parallel_hash", "on", Bool, IGNORED),
    define("enable_partition_pruning", "on", Bool, IGNORED),
    define("enable_partitionwise_aggregate", "off", Bool, IGNORED),
    define("enable_partitionwise_join", "off", Bool, IGNORED),
    define("enable_presorted_aggregate", "on", Bool, IGNORED),
    define("enable_seqscan", "on", Bool, IGNORED),
    define("enable_sort", "on", Bool, IGNORED),
    define("enable_tidscan", "on", Bool, IGNORED),
    define("escape_string_warning", "on", Bool, IGNORED),
    define("extra_float_digits", "1", DIGITS, "Above 0, floats are written without loss."),
    define("from_collapse_limit", "8", COUNT, IGNORED),
    define("geqo", "on", Bool, IGNORED),
    define("hash_mem_multiplier", "2", Real, IGNORED),
    define("idle_in_transaction_session_timeout", "0", TIME, "Limits idle time in a transaction."),
    define("idle_session_timeout", "0", TIME, "Limits idle time between transactions."),
    define("in_hot_standby", "off", ReadOnly(&Bool), "No node is a standby."),
    define("integer_datetimes", "on", ReadOnly(&Bool), "Binary times are integers."),
    define("IntervalStyle", "postgres", INTERVAL_STYLES, "The text form of intervals."),
    define("is_superuser", "off", ReadOnly(&Bool), "The user is an administrator."),
    define("jit", "off", Bool, IGNORED),
    define("jit_above_cost", "100000", Real, IGNORED),
    define("join_collapse_limit", "8", COUNT, IGNORED),
    define("lc_messages", "C", Text, IGNORED),
    define("lc_monetary", "C", Fixed(&Text), "The locale of currency symbols."),
    define("lc_numeric", "C", Fixed(&Text), "The locale of formatted numbers."),
    define("lc_time", "C", Fixed(&Text), "The locale of formatted dates."),
    define("lock_timeout", "0", TIME, "Limits each wait of a write for locks."),
    define("maintenance_work_mem", "65536", MEMORY, IGNORED),
    define("max_connections", "100", ReadOnly(&COUNT), "The connections that a node accepts."),
    define("max_identifier_length", "63", ReadOnly(&COUNT), "The size of a name, in bytes."),
    define("max_index_keys", "32", ReadOnly(&COUNT), "An upper bound on an index's columns."),
    define("max_parallel_maintenance_workers", "2", COUNT, IGNORED),
    define("max_parallel_workers", "8", COUNT, IGNORED),
    define("max_parallel_workers_per_gather", "2", COUNT, IGNORED),
    define("max_prepared_transactions", "0", ReadOnly(&COUNT), "There is no two-phase commit."),
    define("parallel_setup_cost", "1000", Real, IGNORED),
    define("parallel_tuple_cost", "0.1", Real, IGNORED),
    define("password_encryption", "scram-sha-256", Fixed(&Text), "The form of stored passwords."),
    define("plan_cache_mode", "auto", PLAN_MODES, IGNORED),
    define("random_page_cost", "4", Real, IGNORED),
    define("restrict_nonsystem_relation_kind", "", Text, IGNORED),
    define("role", "none", User, "A connection cannot assume another role."),
    define("row_security", "on", Bool, IGNORED),
    define("scram_iterations", "4096", Fixed(&COUNT), "The rounds in hashing a password."),
    define("search_path", DEFAULT_SEARCH_PATH, Text, "The schemas in which names are looked up."),
    define("seq_page_cost", "1", Real, IGNORED),
    define("server_encoding", "UTF8", ReadOnly(&Text), "The encoding of stored text."),
    define("server_version", "18.0", ReadOnly(&Text), "The compatible version of PostgreSQL."),
    define("server_version_num", "180000", ReadOnly(&COUNT), "server_version as a number."),
    define("session_authorization", "", User, "The user who has signed in."),
    define("session_replication_role", "origin", REPLICATION_ROLES, "Foreign keys always apply."),
    define("standard_conforming_strings", "on", Fixed(&Bool), "Backslashes are not escapes."),
    define("statement_timeout", "0", TIME, "Limits the duration of a statement."),
    define("synchronize_seqscans", "on", Bool, IGNORED),
    define("synchronous_commit", "on", COMMIT_LEVELS, IGNORED),
    define("temp_buffers", "8192", MEMORY, IGNORED),
    define("temp_tablespaces", "", TABLESPACES, IGNORED),
    define("TimeZone", "UTC", Zone, "The zone in which timestamps are read and written."),
    define("timezone_abbreviations", "Default", Fixed(&Text), "The abbreviations of time zones."),
    define("transaction_deferrable", "off", Bool, IGNORED),
    define("transaction_isolation", "read committed", ISOLATION, "This transaction's isolation."),
    define("transaction_read_only", "off", Bool, "This transaction is read-only."),
    define("transaction_timeout", "0", TIME, "Limits the duration of a transaction."),
    define("transform_null_equals", "off", Fixed(&Bool), "A comparison with NULL is null."),
    define("work_mem", "4096", MEMORY, IGNORED),
    define("xmloption", "content", Choice(&["content", "document"]), IGNORED),
];

/// The settings that a client receives at the start, and whenever they change.
pub(super) const REPORTED: &[&str] = &[
    "application_name",
    "client_encoding",
    "DateStyle",
    "default_transaction_read_only",
    "in_hot_standby",
    "integer_datetimes",
    "IntervalStyle",
    "is_superuser",
    "search_path",
    "server_encoding",
    "server_version",
    "session_authorization",
    "standard_conforming_strings",
    "TimeZone",
];

const fn define(
    name: &'static str,
    default: &'static str,
    kind: Kind,
    description: &'static str,
) -> Definition {
    Definition { name, default, kind, description }
}

impl Definition {
    pub(super) fn named<'n>(name: &'n str) -> Option<&'static Self> {
        let lower = |name: &'n str| name.bytes().map(|byte| byte.to_ascii_lowercase());
        DEFINITIONS.get(DEFINITIONS.binary_search_by(|it| lower(it.name).cmp(lower(name))).ok()?)
    }

    /// Whether each transaction starts with the value of the setting `default_` + this name.
    pub(super) fn is_transaction_mode(&self) -> bool {
        matches!(
            self.name,
            "transaction_deferrable" | "transaction_isolation" | "transaction_read_only"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_found_by_its_name_in_any_case() {
        for Definition { name, .. } in DEFINITIONS {
            assert_eq!(Definition::named(&name.to_uppercase()).map(|it| it.name), Some(*name));
        }
    }
}
