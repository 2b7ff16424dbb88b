//! The typed columns of monoid tables, and columns whose rows have another type.

use breccia_monoid::Monoid;
use breccia_node::Node;
use breccia_types::{ColumnType, TableKind, TableOptions};
use bytes::Bytes;
use serde_json::{Value, json};

use crate::support::{column, node, put, rows, run, sql, table};

async fn merged(node: &Node, name: &str, monoid: &str, operands: &[(&'static str, &str)]) {
    let monoid: Monoid = monoid.parse().expect("a monoid");
    let options = TableOptions { kind: TableKind::Monoid(monoid), ..TableOptions::default() };
    let table = table(node, name, options).await;
    for (key, operand) in operands {
        let operand = monoid.parse_operand(operand.as_bytes()).expect("an operand");
        let merge = table.merge(Bytes::from(*key), operand.into());
        node.write(&table, merge, None).await.expect("writes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_sorts_as_a_number_and_has_a_typed_column() {
    let node = node().await;
    merged(&node, "n", "count", &[("a", "9"), ("b", "10")]).await;
    merged(&node, "f", "max:f64", &[("a", "9.5"), ("b", "inf")]).await;
    let sql = sql(&node);
    for (query, expected) in [
        ("select _key from n order by _number desc limit 1", json!({"_key": "b"})),
        ("select _key from f order by _number desc limit 1", json!({"_key": "b"})),
        ("select sum(_number) as _number from n", json!({"_number": 19})),
        ("select min(n._number + f._number) s from n join f using (_key)", json!({"s": 18.5})),
        ("select * from n where _key = 'a'", json!({"_key": "a", "_value": "9", "_number": 9})),
        ("select length(_key) _number from n group by 1", json!({"_number": 1})),
    ] {
        assert_eq!(rows(&sql, query).await, [expected], "{query}");
    }
    let error = run(&sql, "select _p50 from n").await.expect_err("is rejected");
    assert!(error.to_string().contains(r#"column "_p50" does not exist"#), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_number_in_a_readable_form_is_a_column() {
    let node = node().await;
    let sql = sql(&node);
    for monoid in ["mean:i64", "mean:f64", "moments", "hll", "quantiles", "bitmap", "countmin"] {
        let name = monoid.replace(':', "_");
        merged(&node, &name, monoid, &[("a", "3"), ("a", "8")]).await;
        let found = rows(&sql, &format!("select _value from {name}")).await;
        let text = found[0]["_value"].as_str().expect("text");
        let expected: Value = serde_json::from_str(text).expect("JSON");
        let fields = expected.as_object().expect("an object").keys();
        let columns: Vec<_> = fields.map(|field| format!("_{field} as {field}")).collect();
        let query = format!("select {} from {name}", columns.join(", "));
        // A whole float has a fraction only in the readable form.
        let numbers = |row: &Value| {
            let fields = row.as_object().expect("an object").iter();
            Vec::from_iter(fields.map(|(name, it)| (name.clone(), it.as_f64().expect("a number"))))
        };
        let found = Vec::from_iter(rows(&sql, &query).await.iter().map(numbers));
        assert_eq!(found, [numbers(&expected)], "{query}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_text_column_reads_numbers_and_booleans_as_they_were_written() {
    let node = node().await;
    let columns = vec![column("ean", ColumnType::Text)];
    let items = table(&node, "items", TableOptions { columns, ..TableOptions::default() }).await;
    for (key, value) in [("a", "1"), ("b", "2.50"), ("c", "true"), ("d", "\"0123\"")] {
        put(&node, &items, key, format!(r#"{{"ean":{value}}}"#)).await;
    }
    let found = rows(&sql(&node), "select ean from items order by _key").await;
    assert_eq!(found, ["1", "2.50", "true", "0123"].map(|ean| json!({ "ean": ean })));
}
