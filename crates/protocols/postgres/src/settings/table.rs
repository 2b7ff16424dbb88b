//! The one table of settings behind `set`, `show`, `set_config` and `pg_settings`.

use super::kind::Kind::{
    self, Bool, Choice, DateStyle, Encoding, Fixed, Integer, Label, ReadOnly, Text, Zone,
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
const INTERVAL_STYLES: Kind = Choice(&["postgres", "postgres_verbose", "sql_standard", "iso_8601"]);
const ISOLATION: Kind =
    Choice(&["serializable", "repeatable read", "read committed", "read uncommitted"]);
const PLAN_MODES: Kind = Choice(&["auto", "force_generic_plan", "force_custom_plan"]);
const SEVERITIES: Kind = Choice(&[
    "debug5", "debug4", "debug3", "debug2", "debug1", "log", "info", "notice", "warning", "error",
]);

pub(super) const DEFAULT_SEARCH_PATH: &str = "\"$user\", public";

/// Describes a setting that tools change routinely, and on which no result depends.
const IGNORED: &str = "Accepted for compatibility; has no effect.";

pub(super) const DEFINITIONS: &[Definition] = &[
    define("application_name", "", Label, "The name that the client gives itself."),
    define("array_nulls", "on", Fixed(&Bool), "NULL in an array literal is a null."),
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
    define("DateStyle", "ISO, MDY", DateStyle, "The text form of dates."),
    define("default_table_access_method", "heap", Fixed(&Text), IGNORED),
    define("default_tablespace", "", Fixed(&Text), IGNORED),
    define("default_transaction_deferrable", "off", Bool, IGNORED),
    define("default_transaction_isolation", "read committed", ISOLATION, "The initial isolation."),
    define("default_transaction_read_only", "off", Bool, "New transactions are read-only."),
    define("enable_seqscan", "on", Bool, IGNORED),
    define("escape_string_warning", "on", Bool, IGNORED),
    define("extra_float_digits", "1", DIGITS, "Above 0, floats are written without loss."),
    define("idle_in_transaction_session_timeout", "0", TIME, "Limits idle time in a transaction."),
    define("idle_session_timeout", "0", TIME, "Limits idle time between transactions."),
    define("in_hot_standby", "off", ReadOnly(&Bool), "No node is a standby."),
    define("integer_datetimes", "on", ReadOnly(&Bool), "Binary times are integers."),
    define("IntervalStyle", "postgres", Fixed(&INTERVAL_STYLES), "The text form of intervals."),
    define("is_superuser", "off", ReadOnly(&Bool), "No user is a PostgreSQL superuser."),
    define("jit", "off", Bool, IGNORED),
    define("lc_messages", "C", Text, IGNORED),
    define("lc_monetary", "C", Fixed(&Text), "The locale of currency symbols."),
    define("lc_numeric", "C", Fixed(&Text), "The locale of formatted numbers."),
    define("lc_time", "C", Fixed(&Text), "The locale of formatted dates."),
    define("lock_timeout", "0", TIME, "Limits each wait of a write for locks."),
    define("max_identifier_length", "63", ReadOnly(&COUNT), "The size of a name, in bytes."),
    define("max_index_keys", "32", ReadOnly(&COUNT), "An upper bound on an index's columns."),
    define("max_parallel_workers_per_gather", "2", COUNT, IGNORED),
    define("plan_cache_mode", "auto", PLAN_MODES, IGNORED),
    define("role", "none", Fixed(&Text), "A connection cannot assume another role."),
    define("row_security", "on", Bool, IGNORED),
    define("search_path", DEFAULT_SEARCH_PATH, Text, "The schemas in which names are looked up."),
    define("server_encoding", "UTF8", ReadOnly(&Text), "The encoding of stored text."),
    define("server_version", "18.0", ReadOnly(&Text), "The compatible version of PostgreSQL."),
    define("server_version_num", "180000", ReadOnly(&COUNT), "server_version as a number."),
    define("session_authorization", "", Fixed(&Text), "The user who has signed in."),
    define("standard_conforming_strings", "on", Fixed(&Bool), "Backslashes are not escapes."),
    define("statement_timeout", "0", TIME, "Limits the duration of a statement."),
    define("synchronize_seqscans", "on", Bool, IGNORED),
    define("synchronous_commit", "on", COMMIT_LEVELS, IGNORED),
    define("TimeZone", "UTC", Zone, "The zone in which timestamps are read and written."),
    define("transaction_deferrable", "off", Bool, IGNORED),
    define("transaction_isolation", "read committed", ISOLATION, "This transaction's isolation."),
    define("transaction_read_only", "off", Bool, "This transaction is read-only."),
    define("transaction_timeout", "0", TIME, "Limits the duration of a transaction."),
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
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        DEFINITIONS.iter().find(|definition| definition.name.eq_ignore_ascii_case(name))
    }

    /// Whether each transaction starts with the value of the setting `default_` + this name.
    pub(super) fn is_transaction_mode(&self) -> bool {
        matches!(
            self.name,
            "transaction_deferrable" | "transaction_isolation" | "transaction_read_only"
        )
    }
}
