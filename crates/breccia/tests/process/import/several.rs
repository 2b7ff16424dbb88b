//! Imports of several files, from directories and from S3.

use breccia_testkit::process::{self, Node};
use serde_json::{Value, json};

use super::{documents_of, types_of, write};
use crate::backup_stores::{breccia_with_s3, start_moto};

#[test]
fn each_column_gets_one_type_for_all_files_and_messages_name_the_file() {
    let (dir, node) = Node::alone();
    std::fs::create_dir_all(dir.path().join("in/year=2026")).expect("creates");
    write(dir.path(), "in/a.csv", "id,zip,n,at\n1,10001,1,2026-01-01\n");
    write(dir.path(), "in/b.csv", "");
    let said = node.run(&["import", "t", "in", "--key", "{id}"]);
    assert!(said.code == 4 && said.err.contains("in/b.csv: the file is empty"), "{said:?}");
    assert_eq!(node.run(&["table", "describe", "t"]).code, 4);

    write(dir.path(), "in/b.csv", "n;id;zip;at\n2,5;2;01234;2026-01-01 10:30\nshort\n");
    write(dir.path(), "in/year=2026/c.csv", "id,zip,n,at\n3,,,\n");
    let said = node.run(&["import", "t", "in", "--key", "{id}", "--json", "--skip-invalid"]);
    assert!(said.code == 4 && said.err.contains("in/b.csv: line 3: "), "{said:?}");
    let report: Value = serde_json::from_str(&said.out).expect("JSON");
    let bad = &report["first_bad_lines"][0];
    let found = json!([report["files"], report["rows"], bad["file"], bad["line"]]);
    assert_eq!(found, json!([3, 3, "in/b.csv", 3]));
    assert_eq!(types_of(&node, "t"), ["integer", "text", "float", "timestamp", "integer"]);
    let rows = documents_of(&node, "t").into_iter();
    let rows: Vec<_> = rows.map(|(_, row)| json!([row["zip"], row["n"], row["year"]])).collect();
    assert_eq!(json!(rows), json!([["10001", 1, null], ["01234", 2.5, null], [null, null, 2026]]));
}

#[test]
fn the_line_numbers_of_several_files_need_the_file_in_the_key() {
    let (dir, node) = Node::alone();
    write(dir.path(), "a.ndjson", "{\"n\":1}\n");
    write(dir.path(), "b.ndjson", "{\"n\":\"x\",\"m\":2}\n");
    let said = node.run(&["import", "t", "*.ndjson", "--key", "{_line}"]);
    assert!(said.code == 2 && said.err.contains("'{_file}/{_line}'"), "{said:?}");
    node.run(&["import", "t", "a.ndjson", "b.ndjson", "--key", "{_file}/{_line}"]).ok();
    assert_eq!(node.run(&["get", "t", "a.ndjson/0000000001"]).ok(), "{\"n\":1}\n");
    assert_eq!(types_of(&node, "t"), ["json", "integer"]);
}

#[test]
fn every_format_is_exported_to_s3_and_imported_from_it() {
    let ((dir, node), (_moto, endpoint)) = (Node::alone(), start_moto());
    let run = |arguments: &[&str]| {
        let mut command = breccia_with_s3(dir.path(), &endpoint);
        process::run(command.args(arguments).args(["--server", &node.http]), b"")
    };
    let copy = |table: &str, format: &str| {
        let (url, copy) = (format!("s3://backups/{table}/{format}"), format!("{table}-{format}"));
        run(&["export", table, "--format", format, "--to", &url]).ok();
        let said = run(&["import", &copy, &url]);
        assert!(said.code == 0 && !said.err.contains("_SUCCESS"), "{said:?}");
        assert!(node.run(&["export", &copy]).ok() == node.run(&["export", table]).ok(), "{copy}");
    };
    write(dir.path(), "rows.csv", "id,day\n1,2026-01-01\n2,\n");
    node.run(&["import", "small", "rows.csv", "--key", "{id}"]).ok();
    ["ndjson", "csv", "parquet"].into_iter().for_each(|format| copy("small", format));
    // This takes several requests in each direction.
    let row = |key| format!("{{\"key\":\"{key}\",\"value\":\"{}\"}}\n", "v".repeat(1 << 20));
    node.run_with(&["import", "large", "-"], (0..18).map(row).collect::<String>().as_bytes()).ok();
    copy("large", "ndjson");

    let said = run(&["import", "one", "s3://backups/small/*/part-00000.parquet"]);
    assert!(said.code == 0 && said.out.contains("imported 2 rows"), "{said:?}");
    assert!(
        run(&["import", "one", "s3://backups/small/csv", "--replace"]).ok().contains("published")
    );
    run(&["export", "small", "--part", "1/2", "--to", "s3://backups/half"]).ok();
    for (arguments, cause) in [
        (["import", "one", "s3://backups/half", "--replace"], "it has the parts 1/2"),
        (["export", "small", "--to", "s3://backups/small"], "it already contains"),
        (["export", "small", "--to", "s3://missing/small"], "NoSuchBucket"),
        (["import", "new", "s3://backups/sma", "--json"], "no files were found"),
    ] {
        let said = run(&arguments);
        assert!(said.code == 4 && said.err.contains(cause), "{said:?}");
    }
}
