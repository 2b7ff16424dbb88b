//! An index reduces the rows that a query reads, and never changes its result.

use std::time::Duration;

use breccia_functions::Modules;
use breccia_node::{Credentials, IndexState, Node, NodeConfig};
use breccia_postgres_values::Result;
use breccia_shard::reduce::Reductions;
use breccia_sql::{Asked, with_stages};
use breccia_testkit::waiting::PATIENCE;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::reduce::{Misfits, Read};
use breccia_types::{AccessMode, ColumnType, Grant, Right, TableKind, TableOptions, Timestamp};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::support::{
    Engine, column, loaded, on_disk, put, request_error, rows, run_with, sql, table, text,
};

async fn in_memory(shards: u32) -> Node {
    let mut config = NodeConfig { shards: Some(shards), ..NodeConfig::in_memory() };
    config.reduce.reductions = with_stages(Reductions::default(), Modules::new());
    Node::open(config).await.expect("opens")
}

/// Creates indexes such as `"a,b c"`, and waits until they are built.
pub(crate) async fn index(node: &Node, table: &str, definitions: &str) {
    let indexes = node.indexes();
    for definition in definitions.split(' ') {
        let columns: Vec<_> = definition.split(',').map(str::to_owned).collect();
        indexes.create(table, &columns, None).await.expect("creates");
    }
    let building = async {
        while indexes
            .list(Some(table))
            .await
            .unwrap()
            .iter()
            .any(|it| it.state != IndexState::Ready)
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, building).await.expect("the indexes are built");
}

struct Outcome {
    rows: String,
    read: Read,
}

async fn run(sql: &Engine, query: &str, misfits: Misfits) -> Result<Outcome> {
    let outcome = run_with(sql, query, Asked { misfits, ..Asked::default() }).await?;
    Ok(Outcome { rows: outcome.text(), read: outcome.coverage.read })
}

async fn assert_explains(sql: &Engine, query: &str, expected: &str) {
    let plan = text(sql, &format!("explain analyze {query}")).await.expect(query);
    assert!(plan.contains(expected), "{query}: {plan}");
}

/// A column, the JSON values of its rows, and the constants with which queries compare it. Items are
/// separated by `|`, and `~` stands for a text that fills an index entry.
struct Domain {
    name: &'static str,
    values: &'static str,
    constants: &'static str,
}

const COLUMNS: &str = "s:text i:integer f:float m:decimal(9,2) d:date b:boolean";
const INDEXES: &str = "s,i,f i,s f m,d d b,m";
const DOMAINS: [Domain; 7] = [
    Domain { name: "_key", values: "", constants: "'k1'|'k15'|'k3'|'k77'" },
    Domain {
        name: "s",
        values: r#"""|"a"|"ab"|"~"|"~a"|"~b""#,
        constants: "'a'|'ab'|'~'|'~a'|'~b'",
    },
    Domain { name: "i", values: "-2|-1|0|1|2", constants: "-1|0|1|2.0|1.5|-1.5|5e-1" },
    Domain { name: "f", values: "-1.5|-0.0|0.0|0.1|2", constants: "0|-0e0|0.1|-1.5|1" },
    Domain { name: "m", values: "-0.1|0.29|0.3|1", constants: "0.29|29e-2|0.295|-0.101|1" },
    Domain {
        name: "d",
        values: r#""1969-12-30"|"1969-12-31"|"2026-01-01""#,
        constants: "date '1969-12-31'|timestamp '1969-12-30 12:00:00'|timestamp '2026-01-01'",
    },
    Domain { name: "b", values: "true|false", constants: "true|false" },
];

struct Generator(StdRng);

impl Generator {
    fn pick(&mut self, items: &str) -> String {
        let items: Vec<_> = items.split('|').collect();
        items[self.0.random_range(0..items.len())].replace('~', &"é".repeat(128))
    }

    fn row(&mut self) -> String {
        let members = DOMAINS[1..].iter().map(|Domain { name, values, .. }| {
            let value = match self.0.random_range(0..100) {
                0 => "[]".to_owned(),
                1..12 => "null".to_owned(),
                _ => self.pick(values),
            };
            format!("{name:?}:{value}")
        });
        format!("{{{}}}", members.collect::<Vec<_>>().join(","))
    }

    fn constant(&mut self, column: &str) -> String {
        self.pick(DOMAINS.iter().find(|domain| domain.name == column).unwrap().constants)
    }

    /// Fills in one of some patterns, in which `#` is the column and `X` and `Y` are constants.
    fn test(&mut self, column: &str, patterns: &str) -> String {
        let test = self.pick(patterns).replace('#', column).replace('?', &self.pick("<|<=|>|>="));
        let test = test.replace('X', &self.constant(column)).replace('Y', &self.constant(column));
        test.replace('K', &self.constant("_key"))
    }

    /// The clauses after `from`, which follow the columns of an index for the most part.
    fn clauses(&mut self) -> String {
        let index = self.pick(&INDEXES.replace(' ', "|"));
        let columns: Vec<_> = index.split(',').chain(["_key"]).collect();
        let (equal, rest) = columns.split_at(self.0.random_range(0..columns.len()));
        let mut tests: Vec<_> =
            equal.iter().map(|it| self.test(it, "# = X|# in (X, Y, null)|# is null")).collect();
        tests.push(self.test(
            rest[0],
            "true|true|# ? X|X ? #|# between X and Y|(# ? X or # is null)|(#, _key) ? (X, K)|\
             (# ? X or # = X and _key ? K)",
        ));
        tests.push(self.pick("true|true|true|i <> 1|s like 'a%'|starts_with(s, '~')|not b"));
        let sorted = rest.iter().take(self.0.random_range(1..4)).filter(|it| **it != "_key");
        let directions = "asc|desc|nulls first|desc nulls last";
        let order: Vec<_> =
            sorted.chain(&["_key"]).map(|it| format!("{it} {}", self.pick(directions))).collect();
        let limit = self.pick("|limit 1|limit 4|limit 3 offset 9|limit 40");
        format!("where {} order by {} {limit}", tests.join(" and "), order.join(", "))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_indexed_table_and_its_twin_return_the_same_rows() {
    let (node, _data) = on_disk(1).await;
    let mut generator = Generator(StdRng::seed_from_u64(7));
    let indexed = loaded(&node, "indexed", COLUMNS, [""; 0]).await;
    let twin = loaded(&node, "twin", COLUMNS, [""; 0]).await;
    index(&node, "indexed", INDEXES).await;
    for step in 0..400 {
        let key = Bytes::from(format!("k{}", generator.0.random_range(0..300)));
        let row = Bytes::from(generator.row());
        for table in [&indexed, &twin] {
            let put = table.put(key.clone(), row.clone());
            let write = match step % 40 {
                // This leaves entries behind, and later puts bring some of their keys back.
                _ if step == 300 => KvWrite::DeleteRange {
                    table: table.to_ref(),
                    from: "k1".into(),
                    to: Some("k16".into()),
                },
                0 => table.delete(key.clone()),
                1 => put.expiring(Expiry::After(Duration::from_millis(1))),
                _ => put,
            };
            node.write(table, write, None).await.expect("writes");
        }
    }
    let sql = sql(&node);
    let queries = std::env::var("LOOKUP_QUERIES").map_or(60, |count| count.parse().unwrap());
    let mut cheaper = 0;
    for _ in 0..queries {
        let query = format!("select _key from indexed {}", generator.clauses());
        let scanned = run(&sql, &query.replace("indexed", "twin"), Misfits::Count).await;
        let scanned = scanned.expect(&query);
        let found = run(&sql, &query, Misfits::Count).await.expect(&query);
        assert_eq!(found.rows, scanned.rows, "{query}");
        if !query.contains("limit") {
            assert_eq!(found.read.skipped, scanned.read.skipped, "{query}");
        }
        cheaper += usize::from(found.read.rows < scanned.read.rows);
    }
    assert!(cheaper > queries * 2 / 3, "only {cheaper} queries read fewer rows");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_is_cheap_among_many_equal_values_and_a_large_lookup_scans() {
    let node = in_memory(1).await;
    let price =
        |row: usize| if row < 2_100 { json!(1.5) } else { json!((row < 2_105).then_some(2)) };
    let values = (0..2_110).map(|row| json!({ "s": "a", "p": price(row), "f": row }));
    loaded(&node, "t", "s:text p:decimal(9,2) f:float", values).await;
    index(&node, "t", "s,p f").await;
    let sql = sql(&node);
    for (clauses, expected, read_max) in [
        ("and (p, _key) > (1.5, '001000') order by p, _key", "001001 001002", 2),
        ("and (p > '1.5' or p = '1.5' and _key > '002098') order by p, _key", "002099 002100", 2),
        ("and p >= 1.5 and (p > 1.5 or _key > '001000') order by p, _key", "001001 001002", 2),
        (
            "and (p, _key) < (1.5, '001000') order by p desc nulls last, _key desc",
            "000999 000998",
            2,
        ),
        ("and (p < 1.5 or p = 1.5 and _key > '000009') order by p desc, _key", "000010 000011", 4),
        ("and p > 1.5 order by p, _key", "002100 002101", 2),
        ("order by p nulls first, _key", "002105 002106", 2),
        ("order by p desc, _key desc", "002109 002108", 2),
        ("and f::bigint % 10 = 9 order by p, _key", "000009 000019", 25),
        ("or s <> 'b' order by f desc", "002109 002108", 2),
        ("order by p, f desc", "002099 002098", 2_110),
    ] {
        let query = format!("select _key from t where s = 'a' {clauses} limit 2");
        let Outcome { rows, read } = run(&sql, &query, Misfits::Count).await.expect(&query);
        assert_eq!(rows, expected, "{query}");
        assert!(read.rows <= read_max, "{query}: {read:?}");
    }
    for (query, expected) in [
        ("select p from t where s = 'a' order by p limit 3", "read=3 "),
        ("select p from t where s = 'a' limit 3", "read=3 "),
        ("select p from t where s = 'a' and random() < 0.5 limit 3", "on 0 of 1 shards"),
        ("select p from t where s = 'a'", "1 scanned because too many rows match"),
        ("select p from t where p = 2", "first column of an index (s or f)"),
        ("select p from t where s = 'a' and _key = '000001'", "Keys: [000001]"),
    ] {
        assert_explains(&sql, query, expected).await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_chooses_among_indexes_and_tells_why_it_scans() {
    let node = in_memory(1).await;
    let long = "x".repeat(300);
    let value = |row: usize| json!({ "s": "a", "n": row, "m": row, "b": row < 900, "u": long });
    loaded(&node, "t", "s:text n:integer m:integer b:boolean u:text", (0..2_110).map(value)).await;
    index(&node, "t", "s,m n b u").await;
    let sql = sql(&node);
    for (clauses, expected, count) in [
        ("n = 7 and b = true", "7", 1),
        ("s = 'a' and n < 2 order by n", "0 1", 2),
        ("s = 'a' order by n desc, _key desc limit 2", "2109 2108", 2),
        // The walk of `s,m` reads rows before it gives up.
        ("s = 'a' and n >= 2060 order by m limit 2", "2060 2061", 50),
    ] {
        let query = format!("select n from t where {clauses}");
        let Outcome { rows, read } = run(&sql, &query, Misfits::Count).await.expect(&query);
        assert_eq!(rows, expected, "{query}");
        assert_eq!(read.rows, count, "{query}");
    }
    let cut = format!("u = '{long}y'");
    for (filter, expected) in [
        ("s = 'a' and n < 2", "s,m: 1 range; or n: 1 range (each shard chooses)"),
        ("s = 'a'", "1 scanned because too many rows match"),
        ("s = 'a' or n = 1", "the same index must serve every branch"),
        (cut.as_str(), "too many texts share their first 256 bytes"),
    ] {
        assert_explains(&sql, &format!("select n from t where {filter}"), expected).await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_continues_where_a_shard_has_ended_its_page() {
    let node = in_memory(1).await;
    // The matching rows exceed the largest page.
    let filler = "x".repeat(5_000);
    let values = (0..1_200).map(|row| format!(r#"{{"a":{},"s":"{filler}"}}"#, row % 10));
    loaded(&node, "t", "a:integer s:text", values).await;
    index(&node, "t", "a").await;
    let sql = sql(&node);
    let query = "select _key, s from t where a > 0";
    let found = rows(&sql, query).await;
    let expected = (0..1_200).filter(|row| row % 10 > 0).map(|row| format!("{row:06}"));
    assert!(found.iter().map(|row| row["_key"].clone()).eq(expected.map(Value::from)));
    assert_explains(&sql, query, "used the index on 1 of 1 shards").await;
    assert_explains(&sql, query, "read=1080 ").await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joins_and_old_versions_keep_their_results() {
    let node = in_memory(2).await;
    let columns = vec![column("a", ColumnType::Integer), column("b", ColumnType::Integer)];
    let options = TableOptions { kind: TableKind::Versioned, columns, ..TableOptions::default() };
    let t = table(&node, "t", options).await;
    let sql = sql(&node);
    assert_explains(&sql, "select * from t where a = 1", "the table has none").await;
    index(&node, "t", "a,b").await;
    put(&node, &t, "new", r#"{"a":2,"b":1}"#).await;
    put(&node, &t, "unfit", r#"{"a":1,"b":"x"}"#).await;
    let late = t.put("new".into(), r#"{"a":1}"#.into()).at_version(Timestamp::from_micros(1));
    node.write(&t, late, None).await.expect("writes");
    for (query, expected) in [
        ("select _key from t where a = 1", "unfit"),
        ("select _key from t order by a limit 1", "unfit"),
        ("select _key from versions('t') where a = 1 order by 1", "new unfit"),
        ("select _key from as_of('t', '1971-01-01T00:00:00Z') where a = 1", "new"),
        ("select _key from (select _key, b as a from t) where a = 1", "new"),
        ("select _key from (select _key, a from t order by a limit 1) where a = 2", ""),
        ("select y._key from t x join t y on x.b = y.a where x.a = 2 and y.a < 5", "unfit"),
    ] {
        assert_eq!(run(&sql, query, Misfits::Count).await.expect(query).rows, expected, "{query}");
    }
    for query in ["select count(*) from t where a = 2", "select _version from t where a = 2"] {
        assert_explains(&sql, query, "a,b: 1 range\n").await;
        assert_explains(&sql, query, "used the index on 2 of 2 shards").await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_plan_fails_on_an_unfit_row_unless_its_other_columns_rule_it_out() {
    let (node, _data) = on_disk(1).await;
    let rows = [
        r#"{"a":10,"b":1,"c":1}"#,
        r#"{"a":5.0,"b":1e3,"c":2}"#,
        r#"{"a":1,"b":"7","c":3}"#,
        r#"{"a":"x","b":2,"c":4}"#,
    ];
    loaded(&node, "t", "a:integer b:integer c:integer", rows).await;
    let sql = sql(&node);
    // The later rounds also find cached columns.
    for definition in ["a", "c", "b,a", "c,b"] {
        for (query, expected) in [
            ("count(*) from t", Ok("4")),
            (
                "sum(a), count(*) from t",
                Err(r#""000003" does not fit the table's columns: "a" is text"#),
            ),
            ("sum(a) from t where c < 4", Ok("16")),
            ("b from t where a = 5 and c < 4", Ok("1000")),
            ("b from t where a = 5", Err("000003")),
            ("b from t where c = 2", Ok("1000")),
            ("b from t where c = 3", Err("000002")),
            ("c from t where b = 1000", Err("000002")),
            ("c from t where b > 5000", Err("000002")),
            ("c from t where b = 1000 and _key <> '000000' and c in (1, 2)", Ok("2")),
            ("c from t order by a desc limit 1", Err("000003")),
            ("b from t where c < 4 order by c desc limit 1", Err("000002")),
            ("b from t limit 4", Err("000002")),
        ] {
            match (text(&sql, &format!("select {query}")).await, expected) {
                (Ok(rows), Ok(expected)) => assert_eq!(rows, expected, "{query}"),
                (Err(error), Err(row)) => assert!(error.to_string().contains(row), "{error}"),
                (found, _) => panic!("{query} before the index {definition}: {found:?}"),
            }
        }
        index(&node, "t", definition).await;
    }
    assert_explains(&sql, "select b from t where c = 2", "used the index on 1 of 1").await;
    // A cached segment is not patched with a row that the filter rules out.
    let t = loaded(&node, "cached", "a:integer b:integer", [r#"{"a":1,"b":1}"#; 300]).await;
    for value in [r#"{"a":1,"b":1}"#, r#"{"a":2,"b":"x"}"#] {
        put(&node, &t, "new", value).await;
        assert!(text(&sql, "select sum(b) from cached where a = 1").await.is_ok());
    }
    assert!(text(&sql, "select sum(b), sum(a) from cached").await.is_err());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_reads_and_counts_only_permitted_keys() {
    let node = in_memory(1).await;
    let value = |row: usize| if row == 15 { Value::Null } else { json!({ "a": row % 10 }) };
    loaded(&node, "t", "a:integer", (0..30).map(value)).await;
    index(&node, "t", "a").await;
    for name in ["admin", "shop"] {
        node.access().create_user(name).await.unwrap();
    }
    node.access().set_grant("admin", Grant::everywhere(Right::Admin), true).await.unwrap();
    node.access().create_token("admin", None).await.unwrap();
    for prefix in ["00000", "00002"] {
        let grant = Grant { right: Right::Read, on: Some("t".into()), prefix: Some(prefix.into()) };
        node.access().set_grant("shop", grant, true).await.unwrap();
    }
    let token = node.access().create_token("shop", None).await.unwrap();
    node.access().set_access_mode(AccessMode::Mixed).await.unwrap();
    let credentials = Credentials { user: None, secret: token.secret, from: None };
    let user = sql(&node).at(node.asked_by(node.access().sign_in(credentials).await.unwrap()));
    let own = "select _key from t where (_key like '00000%' or _key like '00002%')";
    for (clauses, count) in [("and a = 0 order by _key", 2), ("order by a, _key limit 2", 4)] {
        let found = run(&user, &format!("{own} {clauses}"), Misfits::Count).await.expect(clauses);
        assert_eq!(found.rows, "000000 000020");
        assert_eq!([found.read.rows, found.read.skipped], [count, 0], "{clauses}");
    }
    let denied = text(&user, "select _key from t where a = 0").await;
    assert_eq!(request_error(&denied.unwrap_err()).code(), "not-permitted");
    node.shutdown().await;
}
