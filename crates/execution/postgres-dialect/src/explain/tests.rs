//! The two forms of a plan.

use serde_json::json;

use super::*;

fn explanation() -> Explanation {
    let mut orders = Node::new("Index Scan", Vec::new());
    orders.target = Some(Target::table("Orders", Some("o")));
    orders.index = Some("by_customer".to_owned());
    orders.shards = Some(8);
    orders.actual = Some(Actual { rows: 7, loops: 3, rows_read: Some(9) });
    orders.add_text("Filter", "(o.total > 5)".to_owned());
    let mut unused = Node::new("Result", Vec::new());
    unused.subplan = Some("SubPlan 1".to_owned());
    unused.actual = Some(Actual::default());
    let mut plan = Node::new("Hash Join", vec![orders, unused]);
    plan.join_type = Some("Left");
    plan.estimated_rows = Some(4);
    plan.add_list("Sort Key", vec!["a".to_owned(), sort_key("b", true, true)]);
    Explanation { plan, executor: Executor::Rows, elapsed: Some(Duration::from_micros(1_250)) }
}

fn output(options: Options) -> String {
    let rows = explanation().rows(options);
    Vec::from_iter(rows.iter().flatten().map(|line| line.text().unwrap().to_owned())).join("\n")
}

#[test]
fn a_plan_is_indented_as_in_postgresql() {
    let expected = r#"Hash Left Join  (rows=4)
  Sort Key: a, b DESC
  ->  Index Scan using by_customer on "Orders" o  (actual rows=2.33 loops=3 read=9 shards=8)
        Filter: (o.total > 5)
  SubPlan 1
    ->  Result  (never executed)
Executor: rows
Execution Time: 1.250 ms"#;
    assert_eq!(output(Options::default()), expected);
    let bare = output(Options { has_estimates: false, has_summary: false, ..Options::default() });
    assert!(bare.starts_with("Hash Left Join\n") && bare.ends_with("Executor: rows"), "{bare}");
}

#[test]
fn a_plan_in_json_has_the_fields_of_postgresql() {
    let text = output(Options { format: Format::Json, ..Options::default() });
    let scan = json!({
        "Node Type": "Index Scan", "Index Name": "by_customer", "Relation Name": "Orders",
        "Alias": "o", "Actual Rows": 2.33, "Actual Loops": 3, "Rows Read": 9, "Shards": 8,
        "Filter": "(o.total > 5)",
    });
    let unused = json!({
        "Node Type": "Result", "Subplan Name": "SubPlan 1", "Actual Rows": 0, "Actual Loops": 0,
    });
    let plan = json!({
        "Node Type": "Hash Join", "Join Type": "Left", "Plan Rows": 4,
        "Sort Key": ["a", "b DESC"], "Plans": [scan, unused],
    });
    let expected = json!([{ "Plan": plan, "Executor": "rows", "Execution Time": 1.25 }]);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), expected);
}
