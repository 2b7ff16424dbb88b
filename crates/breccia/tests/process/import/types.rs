//! Dates and decimals in imports, queries and exports.

use breccia_testkit::process::Node;

use super::{import, types_of};

const KEY: [&str; 2] = ["--key", "{id}"];

#[track_caller]
fn sql(node: &Node, query: &str) -> String {
    let csv = node.run(&["sql", "--format", "csv", query]).ok();
    csv.lines().skip(1).collect::<Vec<_>>().join(" ")
}

#[test]
fn iso_dates_are_dates_in_a_new_table_and_stay_text_where_they_were_text() {
    let (_dir, node) = Node::alone();
    let days = "id,day\n1,2024-01-31\n2,2024-02-01\n";
    import(&node, "t", days, &KEY).ok();
    assert_eq!(types_of(&node, "t"), ["integer", "date"]);
    assert_eq!(sql(&node, "select count(*) from t where day >= '2024-02-01 00:00:00'"), "1");
    assert_eq!(sql(&node, "select max(day) - min(day) from t"), "1");
    assert_eq!(
        sql(&node, "select day + interval '1' day from t order by 1"),
        "2024-02-01T00:00:00 2024-02-02T00:00:00"
    );
    assert_eq!(sql(&node, "select day + 1 from t order by 1"), "2024-02-01 2024-02-02");

    node.run(&["table", "create", "old", "--column", "day:text"]).ok();
    import(&node, "old", days, &KEY).ok();
    assert_eq!(types_of(&node, "old"), ["text", "integer"]);
    for (day, code) in [("2024-02-02 10:30", 0), ("soon", 4)] {
        assert_eq!(import(&node, "t", &format!("id,day\n3,{day}\n"), &KEY).code, code);
        assert_eq!(types_of(&node, "t")[1], "timestamp");
    }
}

#[test]
fn a_decimal_column_keeps_every_digit_and_rejects_what_it_cannot_hold() {
    let (_dir, node) = Node::alone();
    for table in ["t", "copy"] {
        node.run(&["table", "create", table, "--column", "price:decimal(22,2)"]).ok();
    }
    let prices = "id,price\n1,\"12,345,678,901,234,567,890.10\"\n2,+.2\n3,NA\n4,0.125\n5,1e20\n";
    let said = import(&node, "t", prices, &["--key", "{id}", "--skip-invalid"]);
    assert_eq!(said.code, 4, "{said:?}");
    assert!(said.err.contains("line 5: 0.125 has too many decimal places"), "{said:?}");
    assert!(said.err.contains("line 6: 1e20 has too many digits before"), "{said:?}");
    let json = "{\"id\":6,\"price\":\"0.70\"}\n{\"id\":7,\"price\":true}\n";
    let said = node.run_with(&["import", "t", "-", "--key", "{id}"], json.as_bytes());
    assert!(said.code == 4 && said.err.contains("line 2: true is not a number"), "{said:?}");
    assert_eq!(types_of(&node, "t")[0], "decimal(22,2)");

    let csv = node.run(&["export", "t", "--format", "csv"]).ok();
    node.run_with(&["import", "copy", "-"], csv.as_bytes()).ok();
    for table in ["t", "copy"] {
        let sum = sql(&node, &format!("select count(*), sum(price) from {table}"));
        assert_eq!(sum, "4,12345678901234567891.00");
    }
}

#[test]
fn dates_in_other_forms_stay_text_with_advice_that_works() {
    let (_dir, node) = Node::alone();
    let text = "id,day,either,version\n1,2026.01.15,1/2/2026,1.2.3\n2,2026.02.01,3/4/2026,2.1.7\n";
    let said = import(&node, "t", text, &KEY);
    assert_eq!(types_of(&node, "t")[1..], ["text"; 3]);
    let notes: Vec<_> = said.err.lines().filter(|line| line.contains("--date-format")).collect();
    let [day, either] = notes[..] else { panic!("{said:?}") };
    assert!(day.contains("column day") && day.ends_with("format ymd"), "{day}");
    assert!(either.ends_with("format dmy or mdy"), "{either}");
    assert_eq!(sql(&node, "select min(to_date(day, 'YYYY.MM.DD')) from t"), "2026-01-15");
    import(&node, "u", text, &["--key", "{id}", "--date-format", "ymd"]).ok();
    assert_eq!(types_of(&node, "u")[1..], ["date", "text", "text"]);
}
