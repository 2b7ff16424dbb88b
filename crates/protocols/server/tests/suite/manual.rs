//! The tables of the manual say what the code does.

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_api::multiplex;
use breccia_monoid as monoid;
use breccia_resources::memory;
use breccia_server::http::limits as http;
use breccia_server::resp::limits as resp;
use breccia_server::status::{actor_name, codes_of};
use breccia_types::RequestError;
use breccia_types::limits as all;
use breccia_types::time::CLOCK_JUMP_MAX;
use breccia_types::version::VERSION_AHEAD_MAX;
use breccia_types::wire::Reader;

const ERRORS: &str = include_str!("../../../../base/types/testdata/errors-v1.hex");
const LIMITS: &str = include_str!("../../../../../docs/limits.md");

/// The first cells of the rows of all tables under these headings.
fn rows(page: &str, headings: &[&str], cells: usize) -> BTreeSet<String> {
    let sections = page
        .split("\n## ")
        .filter(|section| headings.iter().any(|heading| section.lines().next() == Some(heading)));
    let lines = sections.flat_map(str::lines).filter(|line| line.starts_with("| "));
    let rows = lines.map(|line| line.split(" | ").take(cells).collect::<Vec<_>>().join(" | "));
    rows.filter(|row| !row.starts_with("| what | ")).collect()
}

#[track_caller]
fn assert_same(page: BTreeSet<String>, code: impl IntoIterator<Item = String>) {
    let code: BTreeSet<String> = code.into_iter().collect();
    let (only_page, only_code) = (page.difference(&code), code.difference(&page));
    let differences: Vec<_> =
        only_page.map(|row| ("page", row)).chain(only_code.map(|row| ("code", row))).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}

fn grouped(number: usize) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev();
    groups.map(|group| str::from_utf8(group).expect("digits")).collect::<Vec<_>>().join(",")
}

fn size(bytes: usize) -> String {
    match bytes {
        bytes if bytes % (1 << 30) == 0 => format!("{} GiB", bytes >> 30),
        bytes if bytes % (1 << 20) == 0 => format!("{} MiB", bytes >> 20),
        bytes if bytes % (1 << 10) == 0 && bytes > 1 << 10 => format!("{} KiB", bytes >> 10),
        bytes => format!("{} bytes", grouped(bytes)),
    }
}

fn commands(count: usize) -> String {
    format!("{} commands", grouped(count))
}

fn days(time: Duration) -> String {
    format!("{} days", time.as_secs() / 86_400)
}

fn time(time: Duration) -> String {
    match time.as_secs() {
        seconds if seconds > 60 => format!("{} min", seconds / 60),
        seconds => format!("{seconds} s"),
    }
}

#[test]
fn every_limit_is_the_one_of_the_code() {
    let rows_of = |count| format!("{} rows", grouped(count));
    let version = usize::try_from(all::VERSION_MICROS_MAX).expect("a positive number");
    let replies = usize::try_from(all::REQUEST_REPLY_BYTES_PER_SHARD_MAX).expect("64 bits");
    let steps = commands(all::TRANSACTION_COMMANDS_MAX);
    let transaction = format!("{steps}, {}", size(all::TRANSACTION_BYTES_MAX));
    let code = [
        ("key size", size(all::KEY_BYTES_MAX)),
        ("value size", size(all::VALUE_BYTES_MAX)),
        ("version timestamp", format!("{} µs since 1970", grouped(version))),
        ("version timestamp ahead of the clock", days(VERSION_AHEAD_MAX)),
        ("commands per atomic batch", commands(all::BATCH_COMMANDS_MAX)),
        ("atomic batch size", size(all::BATCH_BYTES_MAX)),
        ("transaction size", transaction),
        ("keys per multi-get", grouped(all::MULTI_GET_KEYS_MAX)),
        ("multi-get response size", size(all::MULTI_GET_BYTES_MAX)),
        ("default page length of a scan or history", rows_of(all::PAGE_ROWS_DEFAULT)),
        ("maximum page length of a scan or history", rows_of(all::PAGE_ROWS_MAX)),
        ("page size", size(all::PAGE_BYTES_MAX)),
        ("message size in `Multiplex/Calls`", size(multiplex::REQUEST_BYTES_MAX)),
        ("calls per message in `Multiplex/Calls`", grouped(multiplex::CALLS_MAX)),
        ("REST request body or gRPC message size", size(all::HTTP_BODY_BYTES_MAX)),
        ("default request timeout", time(all::REQUEST_DEADLINE_DEFAULT)),
        ("request ids stored per shard", grouped(all::REQUEST_IDS_PER_SHARD_MAX)),
        ("request id retention", time(all::REQUEST_ID_REMEMBERED)),
        ("stored replies per shard", size(replies)),
        ("field path length", size(all::FIELD_PATH_BYTES_MAX)),
        ("table name length", size(all::TABLE_NAME_BYTES_MAX)),
        ("items per `top` row", grouped(monoid::TOP_LENGTH_MAX.into())),
        ("`top` item size", size(monoid::TOP_ITEM_BYTES_MAX)),
        ("value size in a `last`, `min:bytes` or `max:bytes` row", size(monoid::VALUE_BYTES_MAX)),
        ("arguments per command", grouped(all::RESP_ARGUMENTS_MAX)),
        ("argument size", size(all::RESP_BULK_BYTES_MAX)),
        ("inline command size", size(all::RESP_INLINE_BYTES_MAX)),
        ("commands in flight per connection", grouped(all::RESP_PIPELINE_COMMANDS_MAX)),
        ("`SCAN` cursors per node", grouped(all::RESP_CURSORS_MAX)),
        ("values that one `MGET` reads at once", grouped(resp::VALUES_READ_TOGETHER_MAX)),
        ("`KEYS` reply size", size(resp::KEYS_REPLY_BYTES_MAX)),
        ("commands sent while earlier replies are unread", size(resp::PIPELINE_BYTES_MAX)),
        ("time that a client may leave replies unread", time(resp::UNREAD_PATIENCE)),
        ("module size", size(all::FUNCTION_MODULE_BYTES_MAX)),
        ("function name length", size(all::FUNCTION_NAME_BYTES_MAX)),
        ("functions per cluster", grouped(all::FUNCTIONS_MAX)),
        ("total size of the keys and arguments of a call", size(all::FUNCTION_INPUT_BYTES_MAX)),
        ("tables", grouped(all::TABLES_MAX)),
        (
            "indexes",
            format!("{} per table, {} in all", all::TABLE_INDEXES_MAX, grouped(all::INDEXES_MAX)),
        ),
        ("columns of an index", grouped(all::INDEX_COLUMNS_MAX)),
        ("name of an index, or its list of columns", size(all::INDEX_NAME_BYTES_MAX)),
        ("users", grouped(all::USERS_MAX)),
        ("grants per user", grouped(all::GRANTS_MAX)),
        ("tokens per user", grouped(all::TOKENS_MAX)),
        ("shards", grouped(usize::try_from(all::SHARDS_MAX).expect("64 bits"))),
        ("replicas per shard", grouped(all::REPLICAS_MAX.into())),
        ("maintenance period", format!("{} hours", all::MAINTENANCE_MAX.as_secs() / 3_600)),
        ("queued commands per shard", grouped(all::PROPOSALS_WAITING_MAX)),
        ("size of queued writes per node", size(all::PROPOSAL_BYTES_WAITING_MAX)),
        ("size of requests waiting for other nodes", size(all::FORWARD_BYTES_WAITING_MAX)),
        ("concurrent reductions", grouped(http::SCANS_OPEN_MAX)),
        ("forwarding hops per request", grouped(all::FORWARD_HOPS_MAX.into())),
        ("minimum memory budget", size(all::MEMORY_BYTES_MIN)),
        ("threads of each kind", grouped(all::THREADS_MAX)),
        ("clock skew between nodes", time(CLOCK_JUMP_MAX)),
    ];
    let headings = ["Rows and requests", "Redis protocol", "Functions", "Cluster"];
    let code = code.map(|(what, limit)| format!("| {what} | {limit}"));
    assert_same(rows(LIMITS, &headings, 2), code);
}

#[test]
fn the_limits_of_connections_and_memory_are_those_of_the_code() {
    let code = [
        ("connections per node and protocol", grouped(all::CONNECTIONS_MAX)),
        (
            "time until a new HTTP connection sends its first byte",
            time(http::FIRST_REQUEST_TIME_MAX),
        ),
        (
            "time from the first byte of an HTTP/1.1 request to the end of its headers",
            time(http::HEADERS_TIME_MAX),
        ),
        ("size of the path and headers of an HTTP/1.1 request", size(http::HEAD_BYTES_MAX)),
        (
            "time that an HTTP/1.1 client with pipelined requests may leave a response unread",
            time(http::PIPELINE_BLOCKED_MAX),
        ),
        ("time to sign in, if sign-in is required", time(all::STRANGER_SILENCE_MAX)),
        ("minimum memory for requests and responses", size(memory::POOL_BYTES_MIN)),
        ("time that a request waits for memory", time(memory::WAIT_MAX)),
        (
            "bytes that a client must send or read each second while memory is short",
            size(memory::PROGRESS_BYTES),
        ),
    ];
    let page = rows(LIMITS, &["Connections and memory"], 2);
    assert_same(page, code.map(|(what, limit)| format!("| {what} | {limit}")));
}

#[cfg(feature = "sql")]
#[test]
fn the_limits_of_postgres_connections_are_those_of_the_code() {
    use breccia_postgres::limits as postgres;

    let slow = format!(
        "statements that have used such a thread for more than {}",
        time(postgres::SLOW_AFTER)
    );
    let code = [
        ("message with a statement or parameters", size(postgres::MESSAGE_BYTES_MAX)),
        ("result row", size(postgres::ROW_BYTES_MAX)),
        ("open portals and cursors", grouped(postgres::PORTALS_MAX)),
        ("rows of `pg_stat_statements` per node", grouped(postgres::COUNTED_STATEMENTS_MAX)),
        ("time that `drop database` waits for other connections", time(postgres::VACATE_TIMEOUT)),
        ("changed settings", size(postgres::SETTINGS_BYTES_MAX)),
        (
            "memory for statements, portals, savepoints and queries without user tables",
            format!(
                "a quarter of `--memory`, from {} to {}",
                size(postgres::CONNECTION_BYTES_MIN),
                size(postgres::CONNECTION_BYTES_MAX)
            ),
        ),
        (
            "threads per node for long statements, catalog queries and `pg_sleep`",
            grouped(postgres::WORKERS_MAX),
        ),
        ("time that a statement waits for such a thread", time(postgres::WORKER_TIMEOUT)),
        (slow.as_str(), grouped(postgres::SLOW_WORKERS_MAX)),
        (
            "locks on rows and unique values per transaction; per shard",
            [all::TRANSACTION_LOCKS_MAX, all::SHARD_LOCKS_MAX].map(grouped).join("; "),
        ),
        ("statements per node that wait for advisory locks", grouped(postgres::LOCK_WAITERS_MAX)),
        (
            "advisory locks per connection; per node; connections per lock",
            [all::CONNECTION_LOCKS_MAX, all::NODE_LOCKS_MAX, all::LOCK_QUEUE_MAX]
                .map(grouped)
                .join("; "),
        ),
        ("time to sign in", time(postgres::STARTUP_TIMEOUT)),
        ("time that a client may leave responses unread", time(postgres::UNREAD_TIMEOUT)),
        ("time for a transaction to finish when its node stops", time(postgres::STOP_GRACE)),
    ];
    let page = rows(LIMITS, &["PostgreSQL connections"], 2);
    assert_same(page, code.map(|(what, limit)| format!("| {what} | {limit}")));
}

#[cfg(feature = "sql")]
#[test]
fn the_limits_of_writes_and_schemas_are_those_of_the_code() {
    use breccia_postgres::limits as postgres;
    use breccia_schema::limits as schema;
    use breccia_statements::RESULT_BYTES_MAX;

    let bytes = size(all::TRANSACTION_BYTES_MAX);
    let statement = format!("{}, with {bytes}", grouped(all::TRANSACTION_COMMANDS_MAX));
    let nodes = grouped(schema::PROGRAM_NODES_MAX);
    let program = format!("{nodes} nodes, {} levels", schema::PROGRAM_DEPTH_MAX);
    let cost = format!("about {}", size(schema::PROGRAM_COST_MAX));
    let padded = usize::try_from(schema::PADDED_LENGTH_MAX).expect("a positive number");
    let digits = format!(
        "{} on each side of the point, {} in the exponent",
        grouped(schema::NUMBER_DIGITS_MAX),
        schema::EXPONENT_DIGITS_MAX
    );
    let code = [
        (
            "rows of a `values` list or a locking query; rows that a transaction only locks",
            statement,
        ),
        ("rows that a write or a locking query returns", size(RESULT_BYTES_MAX)),
        ("returned rows as JSON", size(postgres::RETURNED_JSON_BYTES_MAX)),
        ("statements in one request of REST or gRPC", grouped(postgres::CALL_STATEMENTS_MAX)),
        ("time to wait for the outcome of a canceled write", time(postgres::CANCEL_TIMEOUT)),
        ("columns of a table, including dropped ones", grouped(schema::COLUMNS_MAX.into())),
        ("columns of a primary key", grouped(schema::KEY_COLUMNS_MAX)),
        ("checks of a table", grouped(schema::CHECKS_MAX)),
        ("expression that a shard evaluates", program),
        ("data that such an expression processes for one row", cost),
        ("length of a `char(n)` column", grouped(padded)),
        ("digits of a stored number", digits),
        ("all schemas as JSON", size(all::SCHEMAS_BYTES_MAX)),
    ];
    let page = rows(LIMITS, &["SQL writes", "Schemas"], 2);
    assert_same(page, code.map(|(what, limit)| format!("| {what} | {limit}")));
}

#[test]
fn every_error_code_has_its_statuses_and_a_remedy() {
    let code = ERRORS.lines().map(|line| {
        let (_, digits) = line.split_once(' ').expect("two words");
        let bytes = hex::decode(digits).expect("hexadecimal").into();
        let error = RequestError::take(&mut Reader::new(bytes)).expect("an error");
        let codes = codes_of(&error);
        let actor = actor_name(error.actor());
        format!("| `{}` | {} | {:?} | {actor}", error.code(), codes.http.as_u16(), codes.grpc)
    });
    let page = rows(include_str!("../../../../../docs/errors.md"), &["Codes"], 4);
    assert_same(
        page.into_iter()
            .filter(|row| row.matches('|').count() == 4)
            .filter(|row| !row.starts_with("| code"))
            .collect(),
        code,
    );
}
