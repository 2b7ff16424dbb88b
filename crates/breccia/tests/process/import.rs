//! Files in, files out.

mod checks;
mod guards;
mod keys;
mod layouts;
mod numbers;
mod permissions;
mod recurring;
mod redis;
mod several;
mod sources;
mod typed;
mod types;
mod values;

use std::io::Write;
use std::path::Path;

use breccia_testkit::process::{Node, Said, Signal, run_with};
use serde_json::{Value, json};

const FLIGHTS: &str = "\
carrier,flight,origin,dep_delay,air_time,cancelled,time_hour
UA,1545,EWR,2,227.5,false,2013-01-01T10:00:00Z
UA,1714,LGA,4
\"AA\",1141,JFK,NA,160,false,2013-01-01T10:00:00Z
,725,JFK,-1,183,false,2013-01-01T10:00:00Z
DL,461,LGA,-6,,true,2013-01-01T11:00:00Z
\"B6,507,EWR,-5,158,false,2013-01-01T11:00:00Z
EV,5708,LGA,-3,53,false,2013-01-01T11:00:00Z
";

fn write(folder: &Path, name: &str, bytes: impl AsRef<[u8]>) {
    std::fs::write(folder.join(name), bytes).expect("write");
}

#[test]
fn bad_lines_are_reported_with_their_numbers_and_skipped_only_on_request() {
    let (dir, node) = Node::alone();
    write(dir.path(), "flights.csv", FLIGHTS);
    let import = ["import", "flights", "flights.csv", "--key", "{carrier}/{flight}"];
    let rejected = node.run(&import);
    assert!(rejected.code == 4 && rejected.err.contains("use --skip-invalid"), "{rejected:?}");
    assert_eq!(node.run(&["table", "describe", "flights"]).code, 4);
    let said = node.run(&[&import[..], &["--skip-invalid"]].concat());
    assert_eq!(said.code, 4, "{said:?}");
    for line in ["line 3:", "line 5:", "line 7:"] {
        assert!(said.err.contains(line) && rejected.err.contains(line), "{said:?} {rejected:?}");
    }
    assert!(said.out.contains("4 rows") && said.out.contains("3 invalid lines"), "{}", said.out);

    let row = node.run(&["get", "flights", "AA/1141"]).ok();
    let want = json!({
        "carrier": "AA", "flight": 1141, "origin": "JFK", "dep_delay": null,
        "air_time": 160, "cancelled": false, "time_hour": "2013-01-01T10:00:00Z",
    });
    assert_eq!(serde_json::from_str::<Value>(&row).expect("JSON"), want);
    let table: Value =
        serde_json::from_str(&node.run(&["table", "describe", "flights", "--json"]).ok())
            .expect("JSON");
    assert_eq!(table["key_template"], "{carrier}/{flight}");
    let types = types_of(&node, "flights");
    assert_eq!(types, ["text", "integer", "text", "integer", "float", "boolean", "timestamp"]);
    let count = node.run(&["scan", "flights", "--json"]).ok().lines().count();
    assert_eq!(count, 4);
}

#[test]
fn a_key_that_cannot_be_made_is_refused_before_anything_is_written() {
    let (dir, node) = Node::alone();
    write(dir.path(), "a.csv", "a,b\n1,2\n");
    let none = node.run(&["import", "t", "a.csv"]);
    assert_eq!(none.code, 2, "{none:?}");
    assert!(none.err.contains("--key") && none.err.contains("a, b"), "{}", none.err);
    let unknown = node.run(&["import", "t", "a.csv", "--key", "{c}"]);
    assert_eq!(unknown.code, 4, "{unknown:?}");
    assert!(unknown.err.contains("\"c\"") && unknown.err.contains("a, b"), "{}", unknown.err);
    assert_eq!(node.run(&["import", "t", "a.csv", "--key", "{a"]).code, 2);
    assert_eq!(node.run(&["import", "t", "absent.csv", "--key", "{a}"]).code, 4);
    assert_eq!(node.run(&["table", "describe", "t"]).code, 4);
}

#[test]
fn compressed_tab_separated_and_json_files_are_read() {
    let (dir, node) = Node::alone();
    let zst = zstd::encode_all(&b"a\tb\n1\tx\n2\ty\n"[..], 1).expect("encodes");
    write(dir.path(), "a.tsv.zst", zst);
    node.run(&["import", "t", "a.tsv.zst", "--key", "{a}"]).ok();
    assert_eq!(node.run(&["get", "t", "2"]).ok(), "{\"a\":2,\"b\":\"y\"}\n");
    write(dir.path(), "b.txt", "{\"k\":\"x\",\"n\":1}\n{\"k\":\"y\"}\nnope\n");
    let said =
        node.run(&["import", "u", "b.txt", "--format", "ndjson", "--key", "{k}", "--skip-invalid"]);
    assert_eq!(said.code, 4);
    assert!(said.err.contains("line 3"), "{}", said.err);
    assert_eq!(node.run(&["get", "u", "x"]).ok(), "{\"k\":\"x\",\"n\":1}\n");
    assert_eq!(node.run(&["import", "u", "b.txt", "--key", "{k}"]).code, 4, "its bytes tell it");
    write(dir.path(), "c.txt", "a,b\n1,2\n");
    let said = node.run(&["import", "u", "c.txt", "--key", "{a}"]);
    assert_eq!(said.code, 2);
    assert!(said.err.contains("--format csv"), "{}", said.err);
}

#[test]
fn the_rows_before_a_file_breaks_off_are_written_and_counted_only_if_they_are_streamed() {
    let (dir, node) = Node::alone();
    // Bytes that do not compress, so that half of the file is about half of the rows.
    let row = |n: u64| format!("{{\"id\":{n},\"v\":{}}}\n", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let rows: String = (0..5_000).map(row).collect();
    let whole = zstd::encode_all(rows.as_bytes(), 1).expect("encodes");
    let halves: Vec<_> = rows.as_bytes().chunks(rows.len() / 2 + 1).collect();
    let first = zstd::encode_all(halves[0], 1).expect("encodes");
    write(dir.path(), "half.ndjson.zst", [&first[..], &whole[..whole.len() / 2]].concat());
    let said = node.run(&["import", "t", "half.ndjson.zst", "--key", "{id}"]);
    assert!(said.code == 4 && said.err.contains("nothing was written"), "{said:?}");
    assert_eq!(node.run(&["table", "describe", "t"]).code, 4);
    let stream = ["--stream", "--skip-invalid", "--on-duplicate=last"];
    let said =
        node.run(&[&["import", "t", "half.ndjson.zst", "--key", "{id}"][..], &stream].concat());
    assert_eq!(said.code, 4, "{said:?}");
    let all = ["scan", "t", "--json", "--limit", "5000"];
    let count = node.run(&all).ok().lines().count();
    assert!(count >= 2_499, "{count} rows");
    let stopped = format!("the import stopped after writing {count} rows");
    assert!(said.err.contains(&stopped), "{said:?}");
}

#[test]
fn a_version_column_makes_a_history() {
    let (dir, node) = Node::alone();
    write(dir.path(), "p.csv", "id,price,at\na,1.5,2013-01-01\na,2.5,2013-01-02\n");
    node.run(&["import", "prices", "p.csv", "--key", "{id}", "--version", "at"]).ok();
    let history = node.run(&["history", "prices", "a", "--json"]).ok();
    assert_eq!(history.lines().count(), 2, "{history}");
    let then = node.run(&["get", "prices", "a", "--as-of", "2013-01-01T12:00:00Z"]).ok();
    assert!(then.contains("1.5"), "{then}");
    node.run(&["table", "create", "plain"]).ok();
    let refused = ["import", "plain", "p.csv", "--key", "{id}", "--version", "at"];
    assert_eq!(node.run(&refused).code, 4);
}

#[test]
fn an_import_of_an_export_restores_the_same_bytes() {
    let (dir, node) = Node::alone();
    node.run(&["table", "create", "t"]).ok();
    node.run(&["put", "t", "document", "{\"a\": 1.50}"]).ok();
    node.run(&["put", "t", "number", "5"]).ok();
    node.run_with(&["put", "t", "lines", "-"], b"{\n}").ok();
    node.run(&["put", "t", "/w==", "/v8=", "--key-base64", "--value-base64"]).ok();
    let export = node.run(&["export", "t"]).ok();
    assert_eq!(export.lines().count(), 2 + 4);
    write(dir.path(), "t.ndjson", &export);
    node.run(&["import", "copy", "t.ndjson"]).ok();
    assert_eq!(node.run(&["export", "copy"]).ok(), export);
}

#[test]
fn a_csv_export_has_the_key_and_the_columns() {
    let (dir, node) = Node::alone();
    write(dir.path(), "a.csv", "id,text,n\n1,\"x,y\",NA\n2,z,1.5\n");
    node.run(&["import", "t", "a.csv", "--key", "k{id}"]).ok();
    let export = node.run(&["export", "t", "--format", "csv"]).ok();
    assert_eq!(export, "_key,id,text,n,_expires_at,_other\nk1,1,\"x,y\",,,\nk2,2,z,1.5,,\n");
}

#[test]
fn a_second_file_widens_the_columns() {
    let (dir, node) = Node::alone();
    write(dir.path(), "a.csv", "id,zip\na,00501\n");
    write(dir.path(), "b.csv", "id,zip\nb,10001\n");
    node.run(&["import", "t", "a.csv", "--key", "{id}"]).ok();
    node.run(&["import", "t", "b.csv", "--key", "{id}"]).ok();
    assert_eq!(node.run(&["get", "t", "b"]).ok(), "{\"id\":\"b\",\"zip\":\"10001\"}\n");
}

#[test]
fn dev_loads_a_sample_once() {
    let dir = tempfile::tempdir().expect("dir");
    let mut text = "carrier,flight,origin,time_hour,sched_dep_time\n".to_owned();
    for flight in 0..50 {
        text.push_str(&format!("UA,{flight},EWR,2013-01-01T10:00:00Z,515\n"));
    }
    write(dir.path(), "sample.csv", text);
    let args = ["dev", "--sample", "sample.csv", "--http", "127.0.0.1:0", "--resp", "127.0.0.1:0"];
    let node = Node::spawn(dir.path(), &args);
    let rows = node.run(&["scan", "flights", "--json"]).ok().lines().count();
    assert_eq!(rows, 50);
    node.run(&["del", "flights", "UA/0/EWR/2013-01-01T10:00:00Z/515"]).ok();
    node.end_by(Signal::INT);
    let node = Node::spawn(dir.path(), &args);
    let rows = node.run(&["scan", "flights", "--json"]).ok().lines().count();
    assert_eq!(rows, 49, "a second start does not load again");
}

#[test]
fn an_empty_folder_is_rejected() {
    let dir = tempfile::tempdir().expect("dir");
    let said = run_with(dir.path(), &["import", "t", ".", "--key", "{a}"], b"");
    assert_eq!(said.code, 4, "{said:?}");
    assert!(said.err.contains("no files were found"), "{}", said.err);
}

/// More rows than fit a pipe, of which only the last tells that `n` is text.
fn late_text() -> String {
    let mut text = "id,n\n".to_owned();
    for id in 0..20_000 {
        text.push_str(&format!("{id},{id}\n"));
    }
    text.push_str("last,x\n");
    text
}

#[test]
fn the_types_of_a_pipe_hold_for_all_of_its_rows() {
    let (_dir, node) = Node::alone();
    let import = ["import", "t", "-", "--key", "{id}"];
    let said = node.run_with(&import, late_text().as_bytes());
    assert_eq!(said.code, 2, "{said:?}");
    assert!(said.err.contains("--format csv"), "{}", said.err);
    let import = [&import[..], &["--format", "csv"]].concat();
    let said = node.run_with(&import, late_text().as_bytes()).ok();
    assert!(said.contains("20001 rows"), "{said}");
    assert_eq!(node.run(&["get", "t", "7"]).ok(), "{\"id\":\"7\",\"n\":\"7\"}\n");
    assert_eq!(types_of(&node, "t"), ["text", "text"]);
    let broken = node.run_with(&import, b"id,n\na,1\nb\nc,3\n");
    assert!(broken.code == 4 && broken.err.contains("line 3:"), "{broken:?}");

    let mut lines = "{\"id\":1,\"n\":1}\n".repeat(5_000);
    lines.push_str("\n{\"id\":2,\"n\":2.5,\"more\":true}\n");
    let compressed = zstd::encode_all(lines.as_bytes(), 1).expect("encodes");
    node.run_with(&["import", "u", "-", "--key", "{id}", "--on-duplicate=last"], &compressed).ok();
    assert_eq!(types_of(&node, "u"), ["integer", "float", "boolean"]);
}

#[test]
fn every_sort_of_pipe_is_read() {
    let (dir, node) = Node::alone();
    write(dir.path(), "late.csv", late_text());
    let script = "set -e
        import() { \"$breccia\" import \"$@\" --key '{id}' --server \"$server\"; }
        import a <(cat late.csv) --format csv
        cat late.csv | import b /dev/stdin --format csv
        import c - --format csv < late.csv
        (read -r first; import d - --format ndjson) <<< $'skipped\\n{\"id\":1}'
        mkfifo late.tsv
        (tr , '\\t' < late.csv | gzip -c > late.tsv) &
        import e late.tsv";
    let mut bash = std::process::Command::new("bash");
    bash.args(["-c", script]).current_dir(dir.path());
    bash.env("breccia", env!("CARGO_BIN_EXE_breccia")).env("server", &node.http);
    let said = bash.output().expect("bash runs");
    assert!(said.status.success(), "{said:?}");
    for table in ["a", "b", "c", "e"] {
        let row = node.run(&["get", table, "19999"]).ok();
        assert_eq!(row, "{\"id\":\"19999\",\"n\":\"19999\"}\n", "{table}");
        assert_eq!(node.run(&["get", table, "last"]).ok(), "{\"id\":\"last\",\"n\":\"x\"}\n");
    }
    assert_eq!(node.run(&["get", "d", "1"]).ok(), "{\"id\":1}\n");
}

#[test]
fn rows_that_the_node_refuses_are_reported_with_their_lines() {
    let (_dir, node) = Node::alone();
    node.run(&["table", "create", "sums", "--monoid", "sum:i64"]).ok();
    node.run(&["merge", "sums", "good", "5"]).ok();
    let good = node.run(&["export", "sums", "--rows-only"]).ok();
    let bad = "{\"key\":\"bad\",\"state_base64\":\"AAAA\"}\n";
    let file = format!("{good}\nnope\n{bad}{}\n{bad}", good.replace("good", "better"));
    let said = node.run_with(&["import", "sums", "-", "--skip-invalid"], file.as_bytes());
    assert_eq!(said.code, 4, "{said:?}");
    for line in ["line 3: ", "line 4: key bad: ", "line 7: key bad: "] {
        assert!(said.err.contains(line), "{line}: {}", said.err);
    }
    assert!(said.out.contains("2 rows into") && said.out.contains("2 rows rejected"), "{said:?}");
    assert_eq!(node.run(&["get", "sums", "better"]).ok(), "5\n");
    let said = node.run_with(&["import", "sums", "-", "--skip-invalid", "--json"], file.as_bytes());
    let said: Value = serde_json::from_str(&said.out).expect("JSON");
    assert_eq!(said["first_refused_rows"][1]["line"], 7);
    assert_eq!(said["first_refused_rows"][1]["code"], "invalid-operand");
}

fn types_of(node: &Node, table: &str) -> Vec<String> {
    let table = node.run(&["table", "describe", table, "--json"]).ok();
    let table: Value = serde_json::from_str(&table).expect("JSON");
    let columns = table["columns"].as_array().expect("columns").iter();
    columns.map(|column| column["type"].as_str().expect("a type").to_owned()).collect()
}

/// A small table as a program holds it.
struct Sample {
    name: &'static str,
    key: &'static str,
    /// The names of the columns, and the rows.
    cells: [[&'static str; 5]; 4],
    /// Lines that people add: in what the columns are measured, and what they add up to.
    units: &'static str,
    total: &'static str,
    /// The row with the first key.
    first: &'static str,
}

const SAMPLES: [Sample; 3] = [
    Sample {
        name: "products",
        key: "{id}",
        cells: [
            ["id", "name", "price", "stock", "since"],
            ["1", "Tea", "2.5", "12", "2026-01-05"],
            ["2", "Crème brûlée", "10.25", "0", "2026-02-01"],
            ["3", "Käse", "1234.5", "700", "2025-12-31"],
        ],
        units: ",,EUR,pieces,",
        total: "Total,,1247.25,712,",
        first: r#"{"id":1,"name":"Tea","price":2.5,"stock":12,"since":"2026-01-05"}"#,
    },
    Sample {
        name: "people",
        key: "{name}",
        cells: [
            ["name", "born", "joined", "active", "note"],
            ["Zoë", "1990-05-17", "2026-01-05 09:00:00", "true", ""],
            ["Bob", "", "2026-02-01 10:30:00", "false", "likes tea, and milk"],
            ["Ann", "1985-12-31", "", "true", "new"],
        ],
        units: ",,UTC,,",
        total: "",
        first: r#"{"name":"Ann","born":"1985-12-31","joined":null,"active":true,"note":"new"}"#,
    },
    Sample {
        name: "measurements",
        key: "{station}/{day}",
        cells: [
            ["station", "day", "celsius", "pressure", "counter"],
            ["Köln", "1", "-3.5", "101325.25", "9007199254740993"],
            ["Köln", "2", "0.125", "-1.5", "12"],
            ["Bonn", "3", "12", "98000", "-7"],
        ],
        units: ",,°C,Pa,",
        total: "Sum,,8.625,199323.75,9007199254740998",
        first: r#"{"station":"Bonn","day":3,"celsius":12,"pressure":98000,"counter":-7}"#,
    },
];

/// A sample, saved in another way.
struct Saved {
    how: &'static str,
    file: &'static str,
    bytes: Vec<u8>,
    more: &'static [&'static str],
    /// What the import says if it does not give the same rows.
    message: &'static str,
}

impl Saved {
    fn csv(how: &'static str, text: impl Into<Vec<u8>>) -> Self {
        Self { how, file: "again.csv", bytes: text.into(), more: &[], message: "" }
    }
}

/// A field in quotes if it needs them.
fn plain(field: &str) -> String {
    if field.contains(',') { format!("\"{field}\"") } else { field.to_owned() }
}

fn with_decimal_comma(field: &str) -> String {
    let is_number = field.parse::<f64>().is_ok();
    if is_number { field.replace('.', ",") } else { plain(field) }
}

impl Sample {
    fn text(&self, delimiter: &str, end: &str, spelled: fn(&str) -> String) -> String {
        let line = |row: &[&str; 5]| row.map(spelled).join(delimiter) + end;
        self.cells.iter().map(line).collect()
    }

    /// As people, Windows and spreadsheets save it.
    fn texts(&self) -> Vec<Saved> {
        let Self { units, total, .. } = self;
        let clean = self.text(",", "\n", plain);
        let (header, rows) = clean.split_once('\n').expect("a header");
        // In a column of text, `""` is the empty string.
        let quoted = |field: &str| format!("\"{field}\"").replace("\"\"", "");
        let shouted = |field: &str| match field {
            "true" | "false" => field.to_uppercase(),
            _ => plain(field),
        };
        let numbers = ["", "0,", "1,", "2,"].into_iter().zip(clean.lines());
        let numbered: String = numbers.map(|(number, line)| format!("{number}{line}\n")).collect();
        vec![
            Saved::csv("a byte-order mark", format!("\u{feff}{clean}")),
            Saved::csv("CRLF", self.text(",", "\r\n", plain)),
            Saved::csv("CR", self.text(",", "\r", plain)),
            Saved::csv("semicolons", self.text(";", "\n", plain)),
            Saved::csv("decimal commas", self.text(";", "\r\n", with_decimal_comma)),
            Saved::csv("tabs", self.text("\t", "\n", plain)),
            Saved::csv("bars", self.text("|", "\n", plain)),
            Saved::csv("spaces after commas", self.text(", ", "\n", plain)),
            Saved::csv("a comma at each line's end", self.text(",", ",\n", plain)),
            Saved::csv("every value in quotes", self.text(",", "\n", quoted)),
            Saved::csv("TRUE", self.text(",", "\n", shouted)),
            Saved::csv("a title", format!("Report\n\n{clean}")),
            Saved::csv("a title with a comma", format!("Report, January 2026\n{clean}")),
            Saved::csv("a title in a row", format!("Report,,,,\n,,,,\n{clean}")),
            Saved::csv("Excel's hint", format!("sep=;\n{}", self.text(";", "\n", plain))),
            Saved::csv("units above the header", format!("{units}\n{clean}")),
            Saved::csv("units below the header", format!("{header}\n{units}\n{rows}")),
            Saved::csv("a total", format!("{clean}{total}\n")),
            Saved::csv("blank rows", format!("{header}\n\n{rows},,,,\n   \n\"\",,,,\n")),
            Saved::csv("row numbers without a name", format!(",{numbered}")),
        ]
    }

    /// In other encodings and formats; the documents are those of the clean table.
    fn files(&self, documents: &[Value]) -> Vec<Saved> {
        let clean = self.text(",", "\n", plain);
        let utf16 =
            |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
        let windows: Vec<u8> =
            clean.chars().map(|char| u8::try_from(u32::from(char)).expect("Latin")).collect();
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(clean.as_bytes()).expect("encodes");
        let lines: String = documents.iter().map(|document| format!("{document}\n")).collect();
        let array = serde_json::to_string_pretty(documents).expect("JSON");
        vec![
            Saved::csv("UTF-16", utf16(&format!("\u{feff}{clean}"))),
            Saved {
                message: "the file contains zero bytes, so it is not UTF-8 text: if it is UTF-16, \
                          use --encoding utf-16le",
                ..Saved::csv("UTF-16 without a mark", utf16(&clean))
            },
            Saved {
                more: &["--encoding", "utf-16le"],
                ..Saved::csv("UTF-16 by name", utf16(&clean))
            },
            Saved {
                message: "the line is not valid UTF-8; if the file comes from Windows, use \
                          --encoding windows-1252",
                ..Saved::csv("Windows-1252", windows.clone())
            },
            Saved {
                more: &["--encoding", "windows-1252"],
                ..Saved::csv("Windows-1252 by name", windows)
            },
            Saved { file: "again.csv.gz", ..Saved::csv("gzip", gzip.finish().expect("encodes")) },
            Saved { file: "again.ndjson", ..Saved::csv("NDJSON", lines) },
            Saved { file: "again.json", ..Saved::csv("a JSON array", array) },
        ]
    }
}

/// The values of a table by their keys, without row numbers that had no name.
fn documents_of(node: &Node, table: &str) -> Vec<(String, Value)> {
    let export = node.run(&["export", table, "--rows-only"]).ok();
    let rows = export.lines().map(|line| {
        let mut row: Value = serde_json::from_str(line).expect("JSON");
        row["value"].as_object_mut().expect("an object").remove("column_1");
        (row["key"].as_str().expect("text").to_owned(), row["value"].take())
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by(|one, other| one.0.cmp(&other.0));
    rows
}

#[test]
fn a_table_gives_the_same_rows_however_it_was_saved_or_a_message_that_names_the_cause() {
    let (dir, node) = Node::alone();
    for sample in &SAMPLES {
        write(dir.path(), "clean.csv", sample.text(",", "\n", plain));
        node.run(&["import", sample.name, "clean.csv", "--key", sample.key]).ok();
        let clean = documents_of(&node, sample.name);
        assert_eq!(clean[0].1, serde_json::from_str::<Value>(sample.first).expect("JSON"));
        let types = types_of(&node, sample.name);
        let documents: Vec<Value> = clean.iter().map(|(_, document)| document.clone()).collect();
        let all = sample.texts().into_iter().chain(sample.files(&documents));
        for (position, saved) in all.enumerate() {
            let table = format!("{}-{position}", sample.name);
            write(dir.path(), saved.file, &saved.bytes);
            let import = ["import", &table, saved.file, "--key", sample.key];
            let said = node.run(&[&import[..], saved.more].concat());
            let what = format!("{} with {}: {said:?}", sample.name, saved.how);
            if saved.message.is_empty() {
                assert_eq!(said.code, 0, "{what}");
                assert_eq!(documents_of(&node, &table), clean, "{what}");
                assert!(types_of(&node, &table).ends_with(&types), "{what}");
            } else {
                assert!(said.code == 4 && said.err.contains(saved.message), "{what}");
            }
        }
    }
}

/// Imports a text as a CSV file.
#[track_caller]
fn import(node: &Node, table: &str, text: &str, more: &[&str]) -> Said {
    let import = ["import", table, "-", "--format", "csv"];
    node.run_with(&[&import[..], more].concat(), text.as_bytes())
}

#[test]
fn types_do_not_depend_on_blank_columns_or_on_lines_that_are_left_out() {
    let (_dir, node) = Node::alone();
    import(&node, "refunds", "id,refund\n1,\n2,\n", &["--key", "{id}"]).ok();
    assert_eq!(types_of(&node, "refunds"), ["integer"]);
    import(&node, "refunds", "id,refund\n3,9.5\n4,10\n", &["--key", "{id}"]).ok();
    assert_eq!(types_of(&node, "refunds"), ["integer", "float"]);

    let text = "id,n,at\na,1,2026-01-01\nb,x,never\n,y,2026-01-02\n";
    let said =
        import(&node, "prices", text, &["--key", "{id}", "--version", "at", "--skip-invalid"]);
    assert!(said.code == 4 && said.out.contains("2 invalid lines"), "{said:?}");
    assert_eq!(types_of(&node, "prices"), ["text", "integer", "date"]);
}

#[test]
fn na_is_text_if_no_column_of_numbers_has_it() {
    let (_dir, node) = Node::alone();
    let text = "country,name\n\"NA\",\"Windhoek\"\n\"DE\",NA\n";
    import(&node, "capitals", text, &["--key", "{country}"]).ok();
    let row = node.run(&["get", "capitals", "NA"]).ok();
    assert_eq!(row, "{\"country\":\"NA\",\"name\":\"Windhoek\"}\n");
    assert_eq!(node.run(&["get", "capitals", "DE"]).ok(), "{\"country\":\"DE\",\"name\":\"NA\"}\n");
}

#[test]
fn an_import_without_rows_fails_and_leaves_nothing_behind() {
    let (dir, node) = Node::alone();
    let key = ["--key", "{id}"];
    for (text, more) in [("id,n\n", &key[..]), ("id,n\n,1\n", &key), ("_key,n\n", &[])] {
        let said = import(&node, "new", text, more);
        assert!(said.code == 4 && said.out.contains("the file has no valid rows"), "{said:?}");
        assert_eq!(node.run(&["table", "describe", "new"]).code, 4, "{text}");
    }
    import(&node, "old", "id,n\n1,1\n", &key).ok();
    let before = node.run(&["table", "describe", "old", "--json"]).ok();
    let said = import(&node, "old", "id,n,more\n,,x\n", &["--key", "{n}/{id}"]);
    assert_eq!(said.code, 4, "{said:?}");
    assert_eq!(node.run(&["table", "describe", "old", "--json"]).ok(), before);

    write(dir.path(), "book.xlsx", b"PK\x03\x04\x14\0\x06\0[Content_Types].xml");
    let said = node.run(&["import", "new", "book.xlsx", "--key", "{id}"]);
    let cause = "the ZIP archive or workbook is damaged or truncated";
    assert!(said.code == 4 && said.err.contains(cause), "{said:?}");
}

#[test]
fn what_the_table_declares_wins_over_what_a_file_looks_like() {
    let (_dir, node) = Node::alone();
    let key = ["--key", "{id}"];
    import(&node, "t", "id,zip,price,on\n1,00501,2.5,true\n2,10001,1250,false\n", &key).ok();
    let before = node.run(&["export", "t", "--rows-only"]).ok();
    // An export that a spreadsheet saved again.
    let again = "_key;id;zip;price;on\r\n1;1;00501;2,5;TRUE\r\n2;2;10001;1.250;FALSE\r\n;;;;\r\n";
    import(&node, "t", again, &[]).ok();
    assert_eq!(node.run(&["export", "t", "--rows-only"]).ok(), before);
    assert_eq!(types_of(&node, "t"), ["integer", "text", "float", "boolean"]);

    import(&node, "shirts", "id,size\n1,38\n2,40\n", &key).ok();
    let said = import(&node, "shirts", "id,size\n3,42.0\n4,XL\n", &key);
    assert!(said.code == 4 && said.err.contains("line 3: XL is not a number"), "{said:?}");
    assert_eq!(types_of(&node, "shirts"), ["integer", "integer"]);

    import(&node, "prices", "id,price\n1,9007199254740993\n", &key).ok();
    let said = import(&node, "prices", "id,price\n2,2.5\n", &key);
    let told = "changed the type of column price to decimal(20,1)";
    assert!(said.code == 0 && said.err.contains(told), "{said:?}");
    let sum = node.run(&["sql", "--format", "csv", "select sum(price) as n from prices"]).ok();
    assert_eq!(sum, "n\n9007199254740995.5\n");
}

#[test]
fn a_total_without_a_gap_is_left_out_if_it_is_one_and_lines_can_be_skipped_by_number() {
    let (_dir, node) = Node::alone();
    let key = ["--key", "{name}"];
    let said = import(&node, "t", "name,price\nTea,2.5\nMilk,1\nTotal,3.5\n", &key);
    assert!(said.out.contains("2 rows") && said.err.contains("line 4: a total"), "{said:?}");
    let said = import(&node, "oil", "name,price\nShell,2.5\nBP,1\nTotal,3\n", &key);
    let told = "line 4 is imported as a row";
    assert!(said.out.contains("3 rows") && said.err.contains(told), "{said:?}");
    let text = "code,n\nSW1A,\n10001,\n10002,\n";
    let said = import(&node, "zips", text, &["--key", "{code}"]).ok();
    assert!(said.contains("3 rows"), "text among numbers is no unit if it is a key: {said}");
    let text = "name,price,note\nShell,2.5,\nBP,1,\nTotal,3,\n";
    let said = import(&node, "notes", text, &key).ok();
    assert!(said.contains("3 rows"), "a gap that all have tells no total: {said}");
    let text = "name,of,all\nname,price\nTea,2.5\n";
    let said = import(&node, "u", text, &["--key", "{name}", "--skip-lines", "1"]).ok();
    assert!(said.contains("imported 1 row into"), "{said}");
    let said = import(&node, "u", "Report, 2026\nno,name,price\n1,Tea,2\n", &["--key", "{id}"]);
    assert!(said.code == 4 && said.err.contains("use --skip-lines N"), "{said:?}");
}

#[test]
fn restoring_an_export_keeps_the_key_template() {
    let (_folder, node) = Node::alone();
    import(&node, "t", "id,n\n1,2\n", &["--key", "{id}"]).ok();
    node.run_with(&["import", "t", "-"], br#"{"key":"2","value":{"id":2,"n":2.5}}"#).ok();
    let table = node.run(&["table", "describe", "t", "--json"]).ok();
    assert!(table.contains(r#""key_template":"{id}""#) && table.contains("decimal"), "{table}");
}
