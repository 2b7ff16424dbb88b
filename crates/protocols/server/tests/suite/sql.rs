//! The parameters of SQL queries over REST, and the ways in which a streamed result ends.

mod arrow;
mod interfaces;
mod missing_shards;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{ANALYTICAL, Answer, JSON, Running, head};

const CSV: &str = "text/csv";
const STREAMS: [&str; 3] = [CSV, "application/x-ndjson", "application/vnd.apache.arrow.stream"];
/// Returns rows of 200 bytes, and fails at row `$1`. Only the analytical engine, which streams its
/// rows, has `median`.
const LATE_ERROR: &str = "select repeat('x', 200) as filler, 6 % ($1 - i) as rest
                          from (select median(1)) m, generate_series(1, $1) i";
/// With this many rows, the result of [`LATE_ERROR`] is not held back.
const MANY_ROWS: u32 = 20_000;

/// Conditions, their parameters, and the keys that they match.
const CONDITIONS: &str = r#"
    _key = $1                     | ["2"]                                      | 2
    _key = $1                     | ["02"]                                     |
    _key = $1                     | [null]                                     |
    name = ?                      | ["a''b\\' -- $1 ?"]                        | 2
    name = ?                      | ["' or '' = '"]                            |
    name like $1                  | ["Ac%"]                                    | 1
    name <> '?' /* ? */ and n = ? | [1]                                        | 1
    name is not distinct from $1  | [null]                                     | 3
    n = $1                        | [9007199254740993]                         | 3
    n = $1                        | ["9007199254740992"]                       | 2
    n > $1                        | [-9223372036854775808]                     | 1 2 3
    n < $1                        | [1.5]                                      | 1
    n < $1::numeric               | ["1.5"]                                    | 1
    n between $2 and $1 and n = $1| [1, 0]                                     | 1
    price = $1                    | [12345678901234567890.12]                  | 3
    price = $1                    | ["12345678901234567890.13"]                |
    price = $1                    | ["2.504"]                                  |
    price = $1                    | [{"type": "decimal", "value": "8.2"}]      | 2
    share = $1                    | [0.30000000000000004]                      | 1
    share < $1                    | [{"type": "float", "value": "inf"}]        | 1 2
    due > $1                      | ["2026-03-02"]                             | 2
    due < $1      | [{"type": "timestamp", "value": "2026-03-02T01:00:00Z"}]   | 1
    due in ($1)   | [{"type": "date", "value": ["9999-12-31", null]}]          | 2
    $1 is null or due = $1        | [{"type": "date", "value": null}]          | 1 2 3
    $1 is null or due = $1        | [null]                                     | 1 2 3
    $1 is null or due = $1        | ["2026-03-02"]                             | 1
    $1 is null or n = $1          | ["1"]                                      | 1
    $1 is null or n = $1          | [1]                                        | 1
    due in ($1)                   | [["2026-03-02", "2026-03-03"]]             | 1
    due = any($1)                 | [["9999-12-31"]]                           | 2
    n in ($1)                     | [["1", "9007199254740993"]]                | 1 3
    n in ($1)                     | [[1, "9007199254740992"]]                  | 1 2
    n in ($1)                     | [[1.5, 1]]                                 | 1
    n in ($1, $2)                 | [["1"], "9007199254740993"]                | 1 3
    n not in ($1)                 | [["1"]]                                    | 2 3
    n not in ($1)                 | [[1, null]]                                |
    name in ($1)                  | [["NULL", "a,b", "\"", "Acme"]]            | 1
    n in ($1)                     | [[]]                                       |
    due not in ($1)               | [[]]                                       | 1 2 3
    due = any($1)                 | [[]]                                       |
    _key in (?, ?)                | [["1", "9"], "3"]                          | 1 3
    _key in ($1)                  | [[]]                                       |
    name not in ($1)              | [[]]                                       | 1 2 3
    array_has($1, n) and $2       | [[1, 5], true]                             | 1
    n in (select n from t where _key > ?) | ["2"]                              | 3
"#;

/// Queries, their parameters, and their results as lines of CSV.
const RESULTS: &str = r#"
    select ? a, ? b, ? c                                 | ["007", "007", 1.50] | a,b,c 007,007,1.50
    select ?, ?                                          | [1, true]  | ?column?,?column?_2 1,true
    select $2 b                                          | [1, 2]               | b 2
    select _key from t order by $1, _key desc            | ["n"]                | _key 3 2 1
    select _key from t order by 1 offset ? limit ?       | ["2", 1]             | _key 3
    select round(price * $1, $2::int) p from t where n = 1 | ["1.19", "2"]      | p 2.98
    select n % $1 r, count(*) c from t group by n % $1 order by 1 | [2]         | r,c 0,1 1,2
    select 1 - $1 a, -$1 b                               | ["-2"]               | a,b 3,2
    select count(*) c from members($1)                   | ["redis"]            | c 0
    select _value from versions($1) order by _version    | ["v"]                | _value old new
"#;

/// Queries, their parameters, and a part of their error.
const INVALID_QUERIES: &str = r#"
    select $1                      | []             | takes 1 parameter, but got 0
    explain select ?, ?            | [1]            | takes 2 parameters, but got 1
    select '$1'                    | [1]            | takes 0 parameters, but got 1
    select n from t where n = $1   | [1, 2]         | takes 1 parameter, but got 2
    select n from t where n = $1   | ["1", "2"]     | takes 1 parameter, but got 2
    select n from t where n = $1   | []             | takes 1 parameter, but got 0
    select $2                      | [1]            | takes 2 parameters, but got 1
    select n from t where n < $1   | ["1.5"]        | type bigint: "1.5" (parameter $1)
    select n from t where n in (?) | [["x"]]        | type bigint: "x" (parameter $1)
    select n from t where n = $1   | [[1]]          | bigint = integer[]
    select 1 from t where _key = ? | [2]            | text = integer
    select $1, ?                   | [1, 2]         | both ? and $1
    select $0                      | [1]            | there is no parameter $0
    select :name                   | [1]            | syntax error at or near ":"
    select date $1                 | ["2026-01-01"] | syntax error at or near "$1"
    select n from t group by $1    | [1]            | must appear in GROUP BY
"#;

fn cases(table: &str) -> impl Iterator<Item = [&str; 3]> {
    table.trim().lines().map(|line| {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        cells.try_into().expect("three cells")
    })
}

async fn start() -> Running {
    let server = Running::start().await;
    let columns = [
        ("n", "integer"),
        ("name", "text"),
        ("price", "decimal(22,2)"),
        ("share", "float"),
        ("due", "date"),
    ];
    let columns = columns.map(|(name, of)| json!({ "name": name, "type": of, "nullable": true }));
    let created = server.post("/v1/tables", &json!({ "name": "t", "columns": columns })).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let rows = [
        r#"{"n":1,"name":"Acme","price":2.50,"share":0.30000000000000004,"due":"2026-03-02"}"#,
        r#"{"n":9007199254740992,"name":"a''b\\' -- $1 ?","price":8.20,"share":0.3,
            "due":"9999-12-31"}"#,
        r#"{"n":9007199254740993,"price":12345678901234567890.12}"#,
    ];
    for (row, key) in rows.into_iter().zip(1..) {
        server.put(&format!("/v1/tables/t/rows/{key}"), row.as_bytes()).await.ok();
    }
    server
}

async fn send(server: &Running, accept: &str, body: impl ToString) -> Answer {
    server.send("POST", "/v1/sql", &[JSON, ("accept", accept)], body.to_string().as_bytes()).await
}

/// Takes the parameters as text, because a `Value` would round their numbers.
async fn csv(server: &Running, sql: &str, parameters: &str) -> Answer {
    send(server, CSV, format!(r#"{{"sql":{},"parameters":{parameters}}}"#, json!(sql))).await
}

fn last_line(answer: &Answer) -> Value {
    let line = answer.body.rsplit(|byte| *byte == b'\n').nth(1).expect("a line");
    serde_json::from_slice(line).expect("JSON")
}

#[tokio::test(flavor = "multi_thread")]
async fn parameters_keep_their_exact_values_wherever_a_literal_is_valid() {
    let server = start().await;
    server.create("v", "versioned").await;
    for value in ["old", "new"] {
        server.put("/v1/tables/v/rows/a", value.as_bytes()).await.ok();
    }
    let conditions = cases(CONDITIONS).map(|[condition, parameters, keys]| {
        let sql = format!("select _key from t where {condition} order by 1");
        [sql, parameters.to_owned(), format!("_key {keys}")]
    });
    let mut wrong = Vec::new();
    for [sql, parameters, expected] in
        conditions.chain(cases(RESULTS).map(|it| it.map(String::from)))
    {
        let answer = csv(&server, &sql, &parameters).await;
        if !answer.text().lines().eq(expected.split_whitespace()) {
            wrong.push(format!("{sql} with {parameters}: {}", answer.text()));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn parameters_restrict_what_is_read() {
    let server = start().await;
    let query = json!({ "sql": "select n from t where _key = $1", "parameters": ["1"] });
    let coverage = &server.post("/v1/sql", &query).await.ok()["coverage"];
    assert_eq!((&coverage["rows"], &coverage["shards_asked"]), (&json!(1), &json!(1)));
    let sql = "select _key from t where _key like ? offset ? limit ?";
    let query = json!({ "sql": sql, "parameters": ["2%", 0, 7] });
    let result = server.post("/v1/sql", &query).await.ok();
    assert_eq!(result["rows"], json!([{ "_key": "2" }]));
    assert_eq!(result["coverage"]["rows"], 1);
    for (explain, measured) in [("explain", ""), ("explain analyze", "rows=1 loops=1 read=1")] {
        let plan = csv(&server, &format!("{explain} {sql}"), r#"["2%", 0, 7]"#).await;
        let parts =
            ["QUERY PLAN", "Index Cond: (_key ~~ $1)", "On Shards: filter, limit", measured];
        assert!(parts.iter().all(|part| plan.text().contains(part)), "{}", plan.text());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_of_json_begins_with_its_columns_on_request() {
    let server = start().await;
    let head = r#"{"columns":[{"name":"n","type":"bigint"}]}"#;
    for (accept, condition, expected) in [
        (STREAMS[1], "_key = '1'", vec![head, r#"{"n":1}"#]),
        (STREAMS[1], "n + 1 = 2", vec![head, r#"{"n":1}"#]),
        (STREAMS[1], "n < 0", vec![head]),
        (CSV, "_key = '1'", vec!["n", "1"]),
    ] {
        let query = json!({ "sql": format!("select n from t where {condition}"), "columns": true });
        let answer = send(&server, accept, query).await;
        assert_eq!(answer.text().lines().collect::<Vec<_>>(), expected, "{condition}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_executors_return_the_same_response_in_every_format() {
    const LOOKUP: &str = "select * from t where _key = $1";
    let server = start().await;
    let run = async |prefix: &str, accept, key| {
        let query = async |rest: &str| {
            let body = json!({ "sql": format!("{prefix} {rest} {LOOKUP}"), "parameters": [key] });
            send(&server, accept, body).await
        };
        [query("").await, query(ANALYTICAL).await]
    };
    for (plan, executor) in run("explain", CSV, "2").await.iter().zip(["rows", "analytical"]) {
        assert!(plan.text().contains(&format!("Executor: {executor}")), "{}", plan.text());
    }
    for accept in STREAMS.into_iter().chain([JSON.1]) {
        for key in ["2", "3", "none"] {
            let [rows, analytical] = run("", accept, key).await.map(|mut answer| {
                assert_eq!(answer.status, 200, "{}", answer.text());
                let mut coverage = match answer.headers.get("breccia-coverage") {
                    Some(header) => serde_json::from_str(header).expect("JSON"),
                    None => answer.json()["coverage"].take(),
                };
                // Each executor counts the bytes that it has read in its own way.
                coverage["bytes"].take();
                let body = answer.body.escape_ascii().to_string();
                let body = body.split("coverage").next().map(str::to_owned);
                (answer.headers.remove("content-type"), coverage, body)
            });
            assert_eq!(rows, analytical, "{accept} {key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_json_value_with_line_breaks_stays_on_one_line() {
    let server = Running::start().await;
    let sql = "select $1::json as j from generate_series(1, 2)";
    let query = json!({ "sql": sql, "parameters": ["{\"a\":\r\n[1,\n\"x\\ny\"]}\n"] });
    let row = json!({ "j": { "a": [1, "x\ny"] } });
    let stream = send(&server, STREAMS[1], &query).await;
    let lines = stream.text().split_terminator(['\n', '\r']);
    let rows = lines.map(|line| line.parse::<Value>().expect("JSON"));
    assert_eq!(Value::from_iter(rows), json!([row, row]));
    assert_eq!(server.post("/v1/sql", &query).await.ok()["rows"], json!([row, row]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_is_one_statement_that_changes_nothing() {
    let server = start().await;
    for (sql, state, expected) in [
        ("delete from t", "25006", "/v1/statements"),
        ("update t set n = 0", "25006", "read-only"),
        ("insert into t (_key) values ('4')", "25006", "read-only"),
        ("explain analyze delete from t", "25006", "read-only"),
        ("truncate t", "25006", "read-only"),
        ("drop table t", "25006", "read-only"),
        ("begin", "25006", "PostgreSQL port"),
        ("set timezone = utc", "25006", "PostgreSQL port"),
        ("with d as (delete from t returning n) select * from d", "25006", "read-only"),
        ("select 1 into u", "0A000", "SELECT INTO"),
        ("select 1; select 2", "42601", "exactly one statement"),
        ("select 1; delete from t", "42601", "exactly one statement"),
        ("-- nothing", "42601", "exactly one statement"),
    ] {
        let response = csv(&server, sql, "[]").await;
        assert!(response.problem(422, "invalid-query").contains(expected), "{}", response.text());
        assert_eq!(response.json()["sqlstate"], state, "{sql}");
    }
    let left = csv(&server, "select count(*), min(n) from t;", "[]").await;
    assert_eq!(left.text(), "count,min\n3,1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn csv_distinguishes_null_from_empty_text_and_has_a_form_for_spreadsheets() {
    let server = start().await;
    let sql = "select '=1' f, -2 n, '' e, null z";
    assert_eq!(csv(&server, sql, "[]").await.text(), "f,n,e,z\n=1,-2,\"\",\n");
    let guarded = send(&server, CSV, json!({ "sql": sql, "csv": "spreadsheet" })).await;
    assert_eq!(guarded.text(), "\u{feff}f,n,e,z\n'=1,-2,\"\",\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_parameters_are_rejected_with_the_reason() {
    let server = start().await;
    let long = json!(["x".repeat(200_000)]).to_string();
    assert_eq!(csv(&server, "select length($1) n", &long).await.text(), "n\n200000\n");
    assert_eq!(csv(&server, "select $1 = $1 as b", &long).await.text(), "b\ntrue\n");
    for [sql, parameters, expected] in cases(INVALID_QUERIES) {
        let problem = csv(&server, sql, parameters).await.problem(422, "invalid-query");
        assert!(problem.contains(expected), "{sql}: {problem}");
    }
    let huge = json!(["x".repeat(2 << 20)]).to_string();
    for (parameters, expected) in [
        (r#"{"a": 1}"#, "expected a JSON array"),
        ("[1, [[2]]]", "$2 must be"),
        (r#"[{"type": "date"}]"#, "$1 must be"),
        (r#"[{"type": "money", "value": 1}]"#, "use boolean, integer"),
        (r#"[1, {"type": "integer", "value": 1.5}]"#, r#"$2: "1.5" is not a valid integer"#),
        (huge.as_str(), "longer than"),
    ] {
        let problem = csv(&server, "select ?", parameters).await.problem(400, "invalid-argument");
        assert!(problem.contains(expected), "{problem}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn skipped_rows_and_late_errors_are_reported_without_trailers() {
    let server = start().await;
    server.put("/v1/tables/t/rows/4", br#"{"n":"many"}"#).await.ok();
    let skipping = "select n, repeat(_key, $1) from t";
    for accept in STREAMS {
        let body = json!({ "sql": skipping, "parameters": [1] });
        let problem = send(&server, accept, body).await.problem(422, "unfit-row");
        assert!(problem.contains(r#"row "4" does not fit: "n" is text"#), "{problem}");
        let short = |sql| {
            send(&server, accept, json!({ "sql": sql, "parameters": [1], "skip_unfit_rows": true }))
        };
        assert!(short(skipping).await.headers["breccia-coverage"].contains(r#""skipped":1"#));
        assert!(short(LATE_ERROR).await.problem(422, "invalid-query").contains("by zero"));
        let long = |sql, size| {
            let body = json!({
                "sql": sql, "parameters": [size], "summary": true, "skip_unfit_rows": true
            });
            send(&server, accept, body)
        };
        assert_eq!(last_line(&long(skipping, 600_000).await)["coverage"]["skipped"], 1, "{accept}");
        let failed = long(LATE_ERROR, MANY_ROWS).await;
        assert_eq!(failed.status, 200, "{accept}");
        assert!(last_line(&failed)["error"]["detail"].to_string().contains("by zero"), "{accept}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_stream_without_a_summary_is_aborted_if_it_fails() {
    let server = Running::start().await;
    let body = json!({ "sql": LATE_ERROR, "parameters": [MANY_ROWS] }).to_string();
    for accept in STREAMS {
        let head = head("POST", "/v1/sql", &[JSON, ("accept", accept)]);
        let request = format!("{head}content-length: {}\r\n\r\n{body}", body.len());
        let mut stream = TcpStream::connect(server.address).await.expect("connects");
        stream.write_all(request.as_bytes()).await.expect("sends");
        let mut raw = Vec::new();
        stream.read_to_end(&mut raw).await.expect("reads");
        assert!(raw.starts_with(b"HTTP/1.1 200") && !raw.ends_with(b"\r\n0\r\n\r\n"), "{accept}");
        assert_eq!(String::from_utf8_lossy(&raw).contains("by zero"), accept.ends_with("ndjson"));
    }
}
