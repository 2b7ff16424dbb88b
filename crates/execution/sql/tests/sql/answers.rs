//! What queries see, what they refuse, and what they say of it.

use std::time::Duration;

use breccia_functions::{Functions, Modules};
use breccia_node::Node;
use breccia_postgres_values::{Error, SqlState};
use breccia_sql::{Asked, Limits, SqlError};
use breccia_testkit::effort::repetitions;
use breccia_types::reduce::Misfits;
use breccia_types::{ColumnType, FunctionLimits, RequestError, TableOptions, Timestamp};
use bytes::Bytes;
use serde_json::json;

use crate::support::{
    Engine, column, filled, flight_options, flights, node, node_with, put, request_error, rows,
    run, run_with, skipping, sql, sql_with, table, text,
};

async fn with_flights(count: usize) -> Node {
    let node = node().await;
    filled(&node, "flights", flight_options(), &flights(count)).await;
    node
}

async fn refusal(node: &Node, query: &str) -> Error {
    text(&sql(node), query).await.expect_err(query)
}

/// DataFusion's own rules leave out the second key here.
#[tokio::test]
async fn rows_of_a_join_are_sorted_by_every_key() {
    let node = with_flights(100).await;
    let query = "select x, y from (select distinct origin as x from flights) a cross join \
                 (select distinct origin as y from flights) b order by x, y";
    let found = rows(&sql(&node), query).await;
    let origins = ["EWR", "JFK", "LGA"];
    let expected: Vec<_> = origins
        .iter()
        .flat_map(|x| origins.iter().map(move |y| json!({ "x": x, "y": y })))
        .collect();
    assert_eq!(found, expected);
}

#[tokio::test]
async fn the_same_query_twice_has_the_same_answer() {
    let node = with_flights(500).await;
    let sql = sql(&node);
    let query = "select _key, delay from flights order by delay desc nulls last limit 3";
    let first = rows(&sql, query).await;
    assert_eq!(first.len(), 3);
    for _ in 0..3 {
        let again = rows(&sql, query).await;
        let delays = |rows: &[serde_json::Value]| {
            rows.iter().map(|row| row["delay"].as_i64()).collect::<Vec<_>>()
        };
        assert_eq!(delays(&again), delays(&first));
    }
}

#[tokio::test]
async fn a_query_that_cannot_be_planned_is_refused_with_the_place() {
    let node = with_flights(1).await;
    for (query, word, position) in [
        ("selec 1", "selec", 1),
        ("select count(* from flights", "from", 16),
        ("select nothing from flights", "nothing", 8),
        ("select\n  carrier + interval '1 day' from flights", "text + interval", 18),
        ("select carrier from flights order by nope", "nope", 38),
        ("select carrier from flights where", "end of input", 34),
        ("select carrier from flights where delay > interval '1 day'", "bigint > interval", 41),
        ("select no_such(delay) from flights", "no_such", 8),
        ("select count(*) from fligths", "fligths", 22),
        ("select sum(origin) from flights", "sum", 8),
        ("select origin from flights where origin", "must be type boolean", 34),
        ("select origin from flights where delay > 'abc'", "abc", 42),
        ("select * from '/etc/passwd'", "syntax error", 15),
    ] {
        let error = refusal(&node, query).await;
        assert!(error.message().contains(word), "{query}: {error}");
        assert_eq!(error.position(), Some(position), "{query}");
    }
}

#[tokio::test]
async fn a_failing_row_fails_the_query_and_the_node_goes_on() {
    let node = with_flights(200).await;
    for (query, state) in [
        ("select 1 / (flight - 7) from flights", "22012"),
        ("select sum(9223372036854775807 + flight) from flights", "22003"),
        ("select origin, sum(-9223372036854775807 - flight) from flights group by 1", "22003"),
        ("select cast(origin as int) from flights", "22P02"),
    ] {
        assert_eq!(refusal(&node, query).await.state().as_str(), state, "{query}");
    }
    assert_eq!(rows(&sql(&node), "select count(*) as n from flights").await, [json!({ "n": 200 })]);
}

/// It held up the node's own threads, and with them everything that the node does.
#[tokio::test]
async fn a_join_that_takes_for_ever_holds_up_nothing_and_ends_when_nobody_waits() {
    let node = with_flights(10).await;
    let sql = sql(&node);
    let endless = [
        "select count(*) from generate_series(1, 300000) a(value), generate_series(1, 300000) b(value) \
         where a.value + b.value = -1 and a.value::bigint * b.value < 0",
        "select count(*) from generate_series(1, 300000) a(value) join generate_series(1, 300000) b(value) \
         on a.value / 1000000 = b.value / 1000000",
    ];
    for query in endless.iter().cycle().take(4 * Limits::default().queries_at_once) {
        let mut answer = sql.query(query, Asked::default()).await.expect("translates");
        let within = Duration::from_millis(50);
        let ended = tokio::time::timeout(within, answer.next_rows()).await;
        assert!(ended.is_err(), "ninety billion pairs are not compared in {within:?}");
    }
    let asked = tokio::time::timeout(Duration::from_secs(10), rows(&sql, "select 1 as n"));
    assert_eq!(asked.await.expect("there is room for others"), [json!({ "n": 1 })]);
}

#[tokio::test]
async fn a_function_that_would_give_gigabytes_is_refused_before_it_does() {
    let node = with_flights(10).await;
    for query in [
        "select length(repeat('x', 2000000000))",
        "select length(rpad(origin, 2000000000, 'x')) from flights",
        "select length(replace(repeat('x', 10000000), 'x', repeat('y', 10000000)))",
        "select count(*) from flights, generate_series(0, 10000000000)",
        "select count(*) from flights, generate_series(timestamp '2000-01-01', \
         timestamp '2026-01-01', interval '1 microsecond')",
        "select array_to_string(string_to_array(repeat('a,', 1000), ','), repeat('x', 1000000))",
        "select repeat(repeat('x', 1000), 10000) || repeat(repeat('y', 1000), 10000)",
        &doubled("select origin as t from flights where flight = 0", 24),
        &doubled("select [origin] as t from flights where flight = 0", 24),
    ] {
        let error = refusal(&node, query).await;
        let is_too_large = error.state() == SqlState::PROGRAM_LIMIT_EXCEEDED
            || error.message().contains("bytes at once, and at most");
        assert!(is_too_large, "{query}: {error}");
    }
    refusal(&node, "select * from versions(repeat('x', 2000000000))").await;
    let query = "select length(repeat('ab', 3)) as n, lpad('7', 3, '0') as p";
    assert_eq!(rows(&sql(&node), query).await, [json!({ "n": 6, "p": "007" })]);
}

/// Each row of a batch has a copy.
#[tokio::test]
async fn a_long_constant_stands_beside_few_rows_at_a_time() {
    let node = with_flights(10).await;
    let query = "select sum(length(repeat('x', 1000000) || origin)) as n from flights \
                 where origin <> repeat('y', 1000000)";
    assert_eq!(rows(&sql(&node), query).await, [json!({ "n": 10_000_030 })]);
    // Both series are longer than a batch of 8,192 rows, and their sums have nine digits.
    let first = repetitions(11_500, 1);
    let query = format!(
        "select max(length(repeat('x', 1000000) || n)) as n from \
         (select sum(value) over () as n from generate_series({first}, 20000) value)"
    );
    assert_eq!(rows(&sql(&node), &query).await, [json!({ "n": 1_000_009 })]);
}

/// A query in which a text or list `t` is joined to itself so many times.
fn doubled(query: &str, times: usize) -> String {
    (0..times).fold(query.to_owned(), |inner, _| format!("select t || t as t from ({inner}) as q"))
}

#[tokio::test]
async fn texts_are_joined_with_what_can_be_written_as_text() {
    let node = with_flights(1).await;
    let query = "select 'a' || 1 || true as t, 'a' || null as n, [1] || [2] as l, \
                 origin || '-' || flight as f from flights";
    let expected = json!({ "t": "a1true", "n": null, "l": [1, 2], "f": "JFK-0" });
    assert_eq!(rows(&sql(&node), query).await, [expected]);
    let bytes = "select encode('\\xff'::bytea || '\\x00'::bytea, 'hex') as b";
    assert_eq!(rows(&sql(&node), bytes).await, [json!({ "b": "ff00" })]);
}

#[tokio::test]
async fn a_sum_of_integers_may_exceed_64_bits() {
    let node = node().await;
    let columns = vec![column("a", ColumnType::Integer)];
    let options = TableOptions { columns, ..TableOptions::default() };
    let t = table(&node, "t", options).await;
    for row in 0..20 {
        let value = if row < 10 { i64::MAX } else { -i64::MAX };
        put(&node, &t, &row.to_string(), json!({ "a": value }).to_string()).await;
    }
    let sql = sql(&node);
    assert_eq!(rows(&sql, "select sum(a) as s from t").await, [json!({ "s": 0 })]);
    let by_sign = text(&sql, "select sum(a) from t group by a > 0 order by 1").await;
    assert_eq!(by_sign.as_deref(), Ok("-92233720368547758070 92233720368547758070"));
}

#[tokio::test]
async fn arithmetic_that_overflows_is_refused_wherever_it_stands_and_never_wraps() {
    let node = node().await;
    let columns = vec![column("a", ColumnType::Integer), column("b", ColumnType::Integer)];
    let options = TableOptions { columns, ..TableOptions::default() };
    let large = json!({ "a": i64::MAX, "b": i64::MIN });
    let rows_of = [("1".to_owned(), large), ("2".to_owned(), json!({ "a": 3, "b": null }))];
    filled(&node, "t", options, &rows_of).await;
    for overflowing in [
        "select a + 1 from t",
        "select b - 1 from t",
        "select a * 2 from t",
        "select -b from t",
        "select sum(a + a) from t",
        "select a - b as d, count(*) from t group by d",
        "select _key from t where a + cast(1 as int) > 0",
        "select _key from t order by a * a",
        "select x.a from t x join t y on x.a + 1 = y.a",
        "select 9223372036854775807 + 1",
    ] {
        let refused = refusal(&node, overflowing).await;
        assert_eq!(refused.state(), SqlState::NUMERIC_VALUE_OUT_OF_RANGE, "{overflowing}");
    }
    let sql = sql(&node);
    let small = "select a + 1 as plus, a - 5 as minus, a * -a as times, a + b as none, \
                 cast(a as double) + 0.5 as float from t where _key = '2'";
    let wanted = json!({ "plus": 4, "minus": -2, "times": -9, "none": null, "float": 3.5 });
    assert_eq!(rows(&sql, small).await, [wanted]);
    let wide = rows(&sql, "select cast(a as decimal(38, 0)) + 1 as w from t where a > 3").await;
    assert_eq!(wide.len(), 1);

    // A long chain is evaluated from left to right.
    let chain = format!("({}a) * a - 1", "a * 2 - a + ".repeat(20));
    let long = format!("select {chain} as x, {chain} + b as none from t where _key = '2'");
    assert_eq!(rows(&sql, &long).await, [json!({ "x": 21 * 3 * 3 - 1, "none": null })]);
    let and_back = format!("select a{} + 1 - 1 from t", " - 1 + 1".repeat(20));
    let refused = refusal(&node, &and_back).await;
    assert_eq!(refused.state(), SqlState::NUMERIC_VALUE_OUT_OF_RANGE);
}

#[tokio::test]
async fn arithmetic_on_decimal_literals_is_exact() {
    let node = node().await;
    let options =
        TableOptions { columns: vec![column("d", ColumnType::Float)], ..TableOptions::default() };
    let discounts = [0.04, 0.05, 0.06, 0.07, 0.08].map(|d| (d.to_string(), json!({ "d": d })));
    filled(&node, "t", options, &discounts).await;
    let sql = sql(&node);
    for filter in [
        "d between 0.06 - 0.01 and 0.06 + 0.01",
        "d in (1 - 0.95, -(0.01 - 0.07), 0.7 * 0.1)",
        "d in (select d from t where d >= 0.15 - 0.1 and d <= 0.01 + 0.02 * 3)",
    ] {
        let counted = rows(&sql, &format!("select count(*) as n from t where {filter}")).await;
        assert_eq!(counted, [json!({ "n": 3 })], "{filter}");
    }
    // Only a cast to a float leads to floating-point arithmetic.
    let compared = "select 0.1 + 0.2 = 0.3 as exact, cast(0.1 as double) + 0.2 = 0.3 as float, \
                    1e300 + 1e-300 = 1e300 as wide, pg_typeof(1.5 * 2)::text as result_type";
    let wanted = json!({ "exact": true, "float": false, "wide": false, "result_type": "numeric" });
    assert_eq!(rows(&sql, compared).await, [wanted]);
}

#[tokio::test]
async fn rows_that_are_not_as_declared_are_counted_or_refused_but_only_where_it_matters() {
    let node = node().await;
    let columns = vec![column("a", ColumnType::Integer), column("b", ColumnType::Text)];
    let options = TableOptions { columns, ..TableOptions::default() };
    let t = table(&node, "t", options).await;
    for (key, value) in [
        ("1", r#"{"a": 1, "b": "x"}"#),
        ("2", r#"{"a": 2}"#),
        ("3", r#"{"a": "three", "b": "y"}"#),
        ("4", "no JSON"),
        ("5", r#"{"a": 5.5}"#),
        ("6", r#"{"b": "z", "more": [1, {"a": 0}]}"#),
        ("7", r#"{"a": 10, "a": 70}"#),
    ] {
        put(&node, &t, key, value).await;
    }
    let sql = sql(&node);
    let sum = "select count(*) as n, sum(a) as s from t where a is not null or true";
    let asked = Asked { misfits: Misfits::Count, ..Asked::default() };
    let read = run_with(&sql, sum, asked).await.unwrap().coverage.read;
    assert_eq!((read.rows, read.skipped), (7, 3));
    assert_eq!(skipping(&sql, "select sum(a) from t").await, ("73".into(), 3));
    // No column that could be wrong is looked at.
    assert_eq!(rows(&sql, "select count(*) as n from t").await, [json!({ "n": 7 })]);
    let refused = refusal(&node, "select sum(a) from t").await;
    assert!(matches!(request_error(&refused), RequestError::UnfitRow { .. }), "{refused:?}");
}

#[tokio::test]
async fn what_is_not_declared_is_read_by_path() {
    let node = node().await;
    let t = table(&node, "t", TableOptions::default()).await;
    put(&node, &t, "1", r#"{"a": {"b": [7, "x"]}, "t": true, "f": 2.5, "n": null}"#).await;
    put(&node, &t, "2", r#"{"a": 1}"#).await;
    let query = "select _key, json_int(_value, 'a.b.0') as i, json_text(_value, '/a/b/1') as t, \
                 json_bool(_value, 't') as b, json_float(_value, 'f') as f, \
                 json_text(_value, 'n') as n from t order by _key";
    let without = "select * exclude (_value) from t where _key = '1'";
    assert_eq!(rows(&sql(&node), without).await, [json!({ "_key": "1" })]);
    let expected = [
        json!({ "_key": "1", "i": 7, "t": "x", "b": true, "f": 2.5, "n": null }),
        json!({ "_key": "2", "i": null, "t": null, "b": null, "f": null, "n": null }),
    ];
    assert_eq!(rows(&sql(&node), query).await, expected);
}

#[tokio::test]
async fn versioned_tables_show_their_latest_versions_and_monoid_tables_what_people_see() {
    let node = node().await;
    let kind = |kind: &str| TableOptions { kind: kind.parse().unwrap(), ..TableOptions::default() };
    let prices = table(&node, "prices", kind("versioned")).await;
    for (micros, value) in [(2_000_000, "2"), (1_000_000, "1")] {
        let put = prices.put(Bytes::from_static(b"p"), Bytes::from(value));
        let put = put.at_version(Timestamp::from_micros(micros));
        node.write(&prices, put, None).await.unwrap();
    }
    let counts = table(&node, "counts", kind("monoid:sum:i64")).await;
    for operand in ["1", "41"] {
        let monoid: breccia_monoid::Monoid = "sum:i64".parse().unwrap();
        let state = monoid.parse_operand(operand.as_bytes()).unwrap();
        node.write(&counts, counts.merge(Bytes::from_static(b"c"), state.into()), None)
            .await
            .unwrap();
    }
    let sql = sql(&node);
    let price = json!({ "_key": "p", "_version": "1970-01-01T00:00:02+00:00", "_value": "2" });
    assert_eq!(rows(&sql, "select * from prices").await, [price]);
    let count = json!({ "_key": "c", "_value": "42", "_number": 42 });
    assert_eq!(rows(&sql, "select * from counts").await, [count]);
}

#[tokio::test]
async fn explain_says_what_runs_where_and_analyze_what_it_took() {
    let node = with_flights(300).await;
    let sql = sql(&node);
    let query = "select carrier, sum(delay) from flights where _key like 'UA/%' group by carrier";
    let plan = text(&sql, &format!("explain {query}")).await.unwrap();
    let (gateway, shards) = plan.split_once("->").unwrap();
    assert!(gateway.starts_with("Aggregate") && !shards.contains("->"), "{plan}");
    assert!(shards.contains("Keys: [UA/*]"), "{plan}");
    assert!(shards.contains("On Shards: filter, partial aggregate"), "{plan}");
    let plan = text(&sql, &format!("explain analyze {query}")).await.unwrap();
    let read = flights(300).iter().filter(|(key, _)| key.starts_with("UA/")).count();
    assert!(plan.contains(&format!("(actual rows=1 loops=1 read={read} shards=8)")), "{plan}");
    let plan = text(&sql, "explain analyze select * from flights limit 16").await.unwrap();
    assert!(plan.contains("actual rows=16 "), "{plan}");
}

#[tokio::test]
async fn conditions_on_the_key_bound_what_is_read() {
    let node = with_flights(500).await;
    let sql = sql(&node);
    for (query, most) in [
        ("select * from flights where _key = 'UA/00000'", 1),
        ("select count(*) from flights where _key like 'UA/000%'", 100),
        ("select _key from flights limit 1", 8),
    ] {
        let coverage = run(&sql, query).await.unwrap().coverage;
        assert!(coverage.read.rows <= most, "{query}: {coverage:?}");
        assert_eq!(coverage.shards_asked, if most == 1 { 1 } else { 8 }, "{query}");
    }
    let options = TableOptions { partition: "before:/".parse().unwrap(), ..flight_options() };
    filled(&node, "grouped", options, &flights(100)).await;
    let query = "select count(*) as n from grouped where _key like 'UA/%'";
    assert_eq!(run(&sql, query).await.unwrap().coverage.shards_asked, 1);
    let all = rows(
        &sql,
        "select count(*) as n from flights where _key < 'UA/00100' and _key like 'UA/%'",
    )
    .await;
    assert_eq!(rows(&sql, query).await, all);
}

#[tokio::test]
async fn tables_and_columns_can_be_listed() {
    let node = with_flights(1).await;
    let query = "select table_name from information_schema.tables where table_schema = 'public' \
                 order by 1";
    let names = rows(&sql(&node), query).await;
    assert_eq!(names, [json!({ "table_name": "flights" })]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_take_more_than_a_page_come_all_and_each_once() {
    let node = node().await;
    let t = table(&node, "t", TableOptions::default()).await;
    for row in 0..60 {
        // Together three times what a part of a reduction may have.
        put(&node, &t, &format!("{row:03}"), vec![b'a' + row % 26; 1 << 20]).await;
    }
    let large = run(&sql(&node), "select _key, _value from t").await.unwrap();
    let mut keys = Vec::from_iter(large.rows.iter().map(|row| row[0].text().unwrap()));
    keys.sort_unstable();
    assert_eq!(keys, (0..60).map(|row| format!("{row:03}")).collect::<Vec<_>>());
    let coverage = &large.coverage;
    assert_eq!((coverage.shards_asked, coverage.read.rows), (8, 60));
    let small = sql_with(&node, Limits { memory_bytes: 16 << 20, ..Limits::default() });
    let error = run(&small, "select _key, _value from t order by _value").await.err().unwrap();
    assert!(matches!(error.converted_from(), Some(SqlError::OverLimit { .. })), "{error}");
    let lengths = "select sum(length(_value)) as bytes from t";
    assert_eq!(rows(&sql(&node), lengths).await, [json!({ "bytes": 60 << 20 })]);
}

/// A stack that overflows would end the process. The threads here have small ones.
#[tokio::test]
async fn the_deepest_queries_that_are_allowed_are_answered_and_deeper_ones_refused() {
    let node = with_flights(10).await;
    let sql = sql(&node);
    let many = |text: &str, count: usize, between: &str| vec![text; count].join(between);
    let nested = |count: usize| {
        let inner = "select * from (".repeat(count);
        format!("{inner}select count(*) as n from flights{}", ") as t".repeat(count))
    };
    let queries = |depth: usize, parts: usize| {
        [
            format!("select {} from flights", many("flight", depth, " + ")),
            format!(
                "select count(*) from flights where {}is_late{}",
                "flight = 1 or delay > 0 and (".repeat(depth / 4),
                ")".repeat(depth / 4)
            ),
            format!(
                "select {}flight{} from flights",
                "(".repeat(depth - 10),
                ")".repeat(depth - 10)
            ),
            format!("select {} is_late from flights", many("not", depth - 10, " ")),
            format!(
                "select {}1{}",
                "case when 1 = 2 then 3 else ".repeat(depth / 2),
                " end".repeat(depth / 2)
            ),
            format!(
                "select {}flight{} from flights",
                "abs(".repeat(depth / 2),
                ")".repeat(depth / 2)
            ),
            many("select flight from flights", parts, " union all "),
            nested(parts - 1),
            format!(
                "select count(*) from flights as t {}",
                (0..parts)
                    .map(|n| format!("join flights as t{n} on t{n}._key = t._key "))
                    .collect::<String>()
            ),
        ]
    };
    // Planning the deepest takes long in a build that is not optimised, and on each node again.
    let asked = Asked { within: Duration::from_secs(600), ..Asked::default() };
    let answering = queries(190, 32).map(async |query| {
        let answered = run_with(&sql, &query, asked.clone()).await;
        answered.err().map(|error| format!("{query:.60}: {error}"))
    });
    let failures = futures::future::join_all(answering).await;
    assert!(failures.iter().all(Option::is_none), "{failures:#?}");
    for query in queries(40_000, 4_000) {
        let refused = text(&sql, &query).await.map_err(|error| error.state());
        assert_eq!(refused, Err(SqlState::STATEMENT_TOO_COMPLEX), "{query:.60}");
    }
}

/// Counts rows per group by a function of a user's, and by SQL's own count.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reduce_function_is_an_aggregate_like_any_other() {
    const TOTAL: &str = include_str!("../../../../../examples/functions/text/total.wat");
    let modules = Modules::new();
    let node = node_with(&modules).await;
    filled(&node, "flights", flight_options(), &flights(500)).await;
    let functions = Functions::new(node.clone(), modules);
    let sql = Engine::new(functions.clone(), Limits::default());
    let unknown = text(&sql, "select total(distance) from flights").await;
    assert!(unknown.is_err(), "nothing is deployed yet");
    let limits = FunctionLimits::default();
    functions.deploy("total", limits, TOTAL.into()).await.expect("deploys");
    for group in ["carrier", "origin, carrier", "tail"] {
        let by_function = format!(
            "select {group}, cast(total(cast(distance as bigint)) as bigint) as sum from flights \
             where distance is not null group by {group} order by {group}"
        );
        let own = by_function.replace(
            "cast(total(cast(distance as bigint)) as bigint)",
            "sum(cast(distance as bigint))",
        );
        assert_eq!(rows(&sql, &by_function).await, rows(&sql, &own).await, "{group}");
    }
    let whole =
        rows(&sql, "select total(_key, cast(distance as bigint)) as sum from flights").await;
    let own =
        rows(&sql, "select cast(sum(cast(distance as bigint)) as varchar) as sum from flights")
            .await;
    assert_eq!(whole, own);
    assert_eq!(
        rows(&sql, "select total(distance) as sum from flights where false").await,
        [json!({"sum": null})]
    );
    for wrong in ["select total() from flights", "select total(distance, 1, 2) from flights"] {
        assert!(text(&sql, wrong).await.is_err(), "{wrong}");
    }
    // Over windows too, which do not run at the shards.
    let window =
        rows(&sql, "select distinct total(cast(distance as bigint)) over () as sum from flights")
            .await;
    assert_eq!(window, own);
    // It runs at the shards.
    let plan = text(&sql, "explain select total(distance) from flights").await.unwrap();
    assert!(plan.contains("total(") && plan.contains("On Shards: partial aggregate"), "{plan}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_of_a_table_are_seen_as_of_an_instant_or_all_of_them() {
    let node = node().await;
    let options = TableOptions {
        kind: "versioned".parse().expect("a kind"),
        columns: vec![column("price", ColumnType::Integer)],
        ..TableOptions::default()
    };
    let prices = table(&node, "prices", options).await;
    // Every hour the price of each of ten products is one more; the last product goes at 3.
    for product in 0..10 {
        for hour in 0..4_i64 {
            let key = Bytes::from(format!("p{product}"));
            let version = Timestamp::from_micros(hour * 3_600_000_000);
            let write = if product == 9 && hour == 3 {
                prices.delete(key).at_version(version)
            } else {
                let value = json!({"price": product * 100 + hour}).to_string();
                prices.put(key, value.into()).at_version(version)
            };
            node.write(&prices, write, None).await.expect("writes");
        }
    }
    let sql = sql(&node);
    let one = async |query: &str| rows(&sql, query).await;
    assert_eq!(
        one("select count(*) as n, sum(price) as sum from prices").await,
        [json!({"n": 9, "sum": 3600 + 9 * 3})]
    );
    assert_eq!(
        one("select count(*) as n, sum(price) as sum from versions('prices')").await,
        [json!({"n": 39, "sum": 4 * 3600 + 9 * 6 + 3 * 900 + 3})]
    );
    for as_of in [
        "'1970-01-01T01:30:00Z'",
        "timestamp '1970-01-01 01:59:59'",
        "timestamp '1970-01-01 00:30:00' + interval '1 hour'",
    ] {
        let query =
            format!("select count(*) as n, max(price) as max from as_of('prices', {as_of})");
        assert_eq!(one(&query).await, [json!({"n": 10, "max": 901})], "{as_of}");
    }
    assert_eq!(
        one("select * from as_of('prices', '1960-01-01T00:00:00Z')").await,
        [json!(null); 0]
    );
    // Of one key, by its versions; and joined with the present.
    let history = one(
        "select _version, price from versions('prices') where _key = 'p9' order by _version desc",
    );
    let history: Vec<_> = history.await.into_iter().map(|row| row["price"].clone()).collect();
    assert_eq!(history, [902, 901, 900]);
    assert_eq!(
        one("select max(now.price - old.price) as rise from prices now
             join as_of('prices', '1970-01-01') old on now._key = old._key")
        .await,
        [json!({"rise": 3})]
    );
    for (wrong, why) in [
        ("select * from versions('nothing')", "does not exist"),
        ("select * from states('prices')", "not a monoid table"),
        ("select * from as_of('prices')", "wrong number of arguments"),
        ("select * from as_of('prices', 'soon')", "invalid input syntax"),
    ] {
        let error = text(&sql, wrong).await.expect_err("refused").to_string();
        assert!(error.contains(why), "{wrong}: {error}");
    }
    let _ = table(&node, "plain", TableOptions::default()).await;
    assert!(text(&sql, "select * from versions('plain')").await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_do_not_tear_the_versions_of_a_row_apart() {
    let node = node().await;
    let options =
        TableOptions { kind: "versioned".parse().expect("a kind"), ..TableOptions::default() };
    let pages = table(&node, "pages", options).await;
    // A page is 4 MiB: a few versions.
    for key in 0..3 {
        for version in 0..5_i64 {
            let put = pages.put(Bytes::from(format!("k{key}")), Bytes::from(vec![b'x'; 1 << 20]));
            let put = put.at_version(Timestamp::from_micros(version));
            node.write(&pages, put, None).await.expect("writes");
        }
    }
    for columns in ["*", "_key, _version"] {
        let found = rows(&sql(&node), &format!("select {columns} from versions('pages')")).await;
        assert_eq!(found.len(), 15, "{columns}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn states_of_a_monoid_table_are_merged_by_group_and_presented() {
    let node = node().await;
    let kind = |kind: &str| TableOptions {
        kind: format!("monoid:{kind}").parse().expect("a kind"),
        ..TableOptions::default()
    };
    let views = table(&node, "views", kind("sum:i64")).await;
    let visitors = table(&node, "visitors", kind("hll")).await;
    for (monoid, table) in [("sum:i64", &views), ("hll", &visitors)] {
        let monoid: breccia_monoid::Monoid = monoid.parse().expect("a monoid");
        for day in 0..10 {
            for page in ["home", "shop"] {
                let key = Bytes::from(format!("{page}/{day}"));
                // Half of a day's visitors were there the day before.
                for visitor in day * 5..day * 5 + 10 {
                    let operand = monoid.parse_operand(visitor.to_string().as_bytes());
                    let merge = table.merge(key.clone(), operand.expect("an operand").into());
                    node.write(table, merge, None).await.expect("writes");
                }
            }
        }
    }
    let sql = sql(&node);
    let by_page = "select split_part(_key, '/', 1) as page, present(merge(_state)) as views
        from states('views') group by page order by page";
    let sum: i64 = (0..10).flat_map(|day| day * 5..day * 5 + 10).sum();
    let expected = ["home", "shop"].map(|page| json!({"page": page, "views": sum.to_string()}));
    assert_eq!(rows(&sql, by_page).await, expected);
    let distinct = "select json_int(present(merge(_state)), 'estimate') as n
        from states('visitors') where _key like 'home/%'";
    let found = rows(&sql, distinct).await[0]["n"].as_i64().expect("a number");
    assert!((54..=56).contains(&found), "{found}");
    let none = rows(&sql, "select merge(_state) as s from states('views') where false").await;
    assert_eq!(none, [json!({"s": null})]);
    let plain = rows(&sql, "select * from views limit 1").await;
    assert!(plain[0].get("_state").is_none(), "{plain:?}");
}
