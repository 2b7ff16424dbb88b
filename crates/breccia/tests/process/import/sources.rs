//! A source is read whole, or the import says what it left out.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::SystemTime;

use breccia_testkit::process::{Node, Said};
use serde_json::{Value, json};

/// Creates files with one row each, in this order. `NAME -> TARGET` creates a link, and `NAME/` a
/// directory.
fn create(root: &Path, names: &[&str]) {
    for (id, name) in names.iter().enumerate() {
        let link = name.split_once(" -> ");
        let path = root.join(link.map_or(*name, |(name, _)| name));
        fs::create_dir_all(path.parent().expect("a parent")).expect("creates");
        match link {
            Some((_, target)) => symlink(target, path).expect("links"),
            None if name.ends_with('/') => fs::create_dir(path).expect("creates"),
            None => fs::write(path, format!("id,n\n{id},1\n")).expect("writes"),
        }
    }
}

fn import(node: &Node, source: &str, options: &[&str]) -> Said {
    node.run(&[&["import", "t", source, "--key", "{id}", "--json"], options].concat())
}

/// The severities of what a successful import has left out, by name.
#[track_caller]
fn left_out(said: Said) -> Value {
    let report: Value = serde_json::from_str(&said.ok()).expect("JSON");
    let findings = report["left_out"].as_array().into_iter().flatten();
    findings.map(|it| (it["name"].as_str().expect("a name"), it["severity"].clone())).collect()
}

#[test]
fn evidence_of_missing_rows_stops_a_replacement_and_is_reported_by_any_import() {
    let (dir, node) = Node::alone();
    create(dir.path(), &["other/part-0.csv", "live.csv"]);
    import(&node, "live.csv", &[]).ok();
    for (extra, source, missing) in [
        ("day=2 -> ../other", "in", "in/day=2"),
        ("day=2 -> ../other", "in/*/*.csv", "in/day=2"),
        ("day=1/b.csv -> gone", "in/**/*.csv", "in/day=1/b.csv"),
        ("day=2/_temporary/0/part-1.csv", "in", "in/day=2/_temporary"),
        ("_temporary/0/day=1/part-1.csv", "in/*/*.csv", "in/_temporary"),
        ("_temporary/0/day=1/part-1.csv", "in/day=1/part-0.csv", "in/_temporary"),
        ("day=1/part-1.csv._COPYING_", "in", "in/day=1/part-1.csv._COPYING_"),
        ("day=1/b.csv._COPYING_", "in/*/*.csv", "in/day=1/b.csv._COPYING_"),
        ("day=1/part-0.c001.csv.lz4", "in", "in/day=1/part-0.c001.csv.lz4"),
    ] {
        create(&dir.path().join("in"), &["day=1/part-0.csv", extra, "_SUCCESS"]);
        let said = import(&node, source, &["--replace"]);
        let cause = format!("rows of {missing} would be missing");
        assert!(said.code == 4 && said.err.contains(&cause), "{source}: {said:?}");
        let said = import(&node, source, &["--overwrite"]);
        assert!(said.err.contains(&format!("warning: skipped {missing}, ")), "{said:?}");
        assert_eq!(left_out(said), json!({ missing: "missing" }));
        fs::remove_dir_all(dir.path().join("in")).expect("removes");
    }
    node.run(&["get", "t", "1"]).ok();

    create(dir.path(), &["in/a.csv", "in/b -> gone"]);
    let said = import(&node, "in", &["--replace", "--allow-incomplete-source"]);
    assert_eq!(left_out(said), json!({ "in/b": "missing" }));
    assert_eq!(node.run(&["export", "t", "--rows-only"]).ok().lines().count(), 1);
}

#[test]
fn harmless_leftovers_and_suspicions_do_not_stop_a_replacement() {
    let (dir, node) = Node::alone();
    let names = [
        "a.csv",
        "_b.csv",
        "day=1/part-0.csv",
        "day=1/part-0.csv.md5",
        "day=1/.part-0.csv.crc",
        "latest -> day=1",
        "_temporary/0/",
        "_SUCCESS",
    ];
    create(&dir.path().join("in"), &names);
    let replace = |source| left_out(import(&node, source, &["--replace"]));
    let skipped = |names: [&str; 3]| Value::from_iter(names.map(|name| (name, "skipped")));
    assert_eq!(replace("in"), skipped(["in/_b.csv", "in/day=1/part-0.csv.md5", "in/latest"]));
    assert_eq!(replace("in/*"), skipped(["in/_b.csv", "in/day=1", "in/latest"]));

    for name in ["more/.b.csv.Xa81bc", "more/b.csv.part", "more/000001_0"] {
        create(dir.path(), &["more/a.csv", name]);
        assert_eq!(replace("more"), json!({ name: "suspect" }));
        fs::remove_file(dir.path().join(name)).expect("removes");
    }

    // The pattern covers neither of these.
    create(dir.path(), &["in/day=2/_temporary/part-0.csv", "in/day=3 -> gone"]);
    let marker = File::open(dir.path().join("in/_SUCCESS")).expect("opens");
    marker.set_modified(SystemTime::UNIX_EPOCH).expect("sets");
    assert_eq!(replace("in/*=1/*.csv"), json!({ "in/day=1/part-0.csv": "suspect" }));
}

#[test]
fn an_export_that_has_lost_a_part_is_rejected() {
    let (dir, node) = Node::alone();
    create(dir.path(), &["a.csv"]);
    import(&node, "a.csv", &[]).ok();
    node.run(&["export", "t", "--to", "out"]).ok();
    let restore = |source| left_out(node.run(&["import", "copy", source, "--json"]));
    assert_eq!(restore("out"), json!({}));
    let out = dir.path().join("out");
    fs::rename(out.join("part-00000.ndjson"), out.join("part-00001.ndjson")).expect("renames");
    let said = node.run(&["import", "copy", "out"]);
    assert!(
        said.code == 4 && said.err.contains("out/part-00000.ndjson would be missing"),
        "{said:?}"
    );
    let allowed = node.run(&["import", "copy", "out", "--json", "--allow-incomplete-source"]);
    assert_eq!(left_out(allowed), json!({ "out/part-00000.ndjson": "damaged" }));
    assert_eq!(restore("out/*1.ndjson"), json!({}));
}

#[test]
fn the_files_of_a_lake_table_are_rejected_however_they_are_named() {
    let (dir, node) = Node::alone();
    create(dir.path(), &["lake/t/notes.csv", "lake/metadata/t.metadata.json"]);
    import(&node, "lake/t/notes.csv", &[]).ok();
    node.run(&["export", "t", "--format", "parquet", "--to", "lake/t/data"]).ok();
    create(dir.path(), &["link -> lake/t/data", "a.parquet -> lake/t/data/part-00000.parquet"]);
    for (log, format) in [
        ("lake/t/_delta_log/00000000000000000000.json", "Delta Lake"),
        ("lake/t/metadata/00001-5f2c.metadata.json", "Iceberg"),
        ("lake/t/metadata/v1.metadata.json", "Iceberg"),
        ("lake/t/.hoodie/hoodie.properties", "Hudi"),
    ] {
        create(dir.path(), &[log]);
        let cause = format!("lake/t is a table in the {format} format");
        let file = "lake/t/data/part-00000.parquet";
        for source in
            ["lake", "lake/t", "lake/t/data", "lake/*/data/*.parquet", file, "link", "a.parquet"]
        {
            let said = node.run(&["import", "copy", source]);
            assert!(said.code == 4 && said.err.contains(&cause), "{source}: {said:?}");
        }
        node.run(&["import", "copy", "lake/t/data", "--ignore-table-log"]).ok();
        import(&node, "lake/t/*.csv", &[]).ok();
        fs::remove_file(dir.path().join(log)).expect("removes");
    }
    node.run(&["import", "copy", "lake/t/data"]).ok();
}

#[test]
fn a_pattern_for_databases_names_a_broken_link() {
    let (dir, node) = Node::alone();
    create(dir.path(), &["shard-1/", "shard-2 -> gone"]);
    let said = node.run(&["import", "t", "shard-*", "--format", "rocksdb"]);
    assert!(said.err.contains("warning: skipped shard-2, "), "{said:?}");
}
