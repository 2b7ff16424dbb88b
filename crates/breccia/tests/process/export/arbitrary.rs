//! A property test: tables with arbitrary keys and values come back from every format.
//!
//! Rows are written and compared with the Rust client, so only `export` and `import` handle text.
//! `BRECCIA_EXPORT_SEEDS=N` tries more seeds than the default.

use std::ops::Range;
use std::path::Path;
use std::process::Command;

use breccia_client::{
    Client, Column, ColumnType, DecimalType, Expiry, ImportRow, Table, TableKind, TableOptions,
    Timestamp,
};
use breccia_testkit::effort::repetitions;
use breccia_testkit::process::{Node, in_folder, program, run};
use breccia_types::limits::KEY_BYTES_MAX;
use futures::{TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::released;

/// Texts that mean something to a reader of CSV or JSON, or to the detection of formats.
#[rustfmt::skip]
const PIECES: [&str; 48] = [
    "\0", "\0\0", "a\0", "\u{feff}", "\u{fffe}", "\"", "\"\"", "'", "\\", "\n", "\r", "\r\n",
    "\u{2028}", "\u{85}", "\u{1a}", " ", "\t", ",", ";", "|", "a,b,c,\n", "\na;b;c", "=1+1",
    "@SUM(A1)", "+1", "-", "#", "NA", "null", "true", "TRUE", "007", "5", "1.50", "1,5", "1e999",
    "2026-01-01", "Total", "_key", "_key,_value\n", "base64:", "YQ==", "{}", "[1]", "{\"a\": 1}",
    "PK\u{3}\u{4}", "é", "☃",
];
/// Bytes that are not UTF-8: byte-order marks, magic numbers, half a character.
const BINARY: [&[u8]; 5] = [b"\xff\xfe", b"\xfe\xff", b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xc3"];
/// Valid JSON that not every parser can hold.
const UNUSUAL_JSON: [&str; 4] =
    ["1e999", "123456789012345678901234567890", "[\"\\ud800\"]", "[1,\r\n {\"a\" : null}]"];
/// All released versions have the first six of these.
const TYPES: [ColumnType; 8] = [
    ColumnType::Text,
    ColumnType::Json,
    ColumnType::Integer,
    ColumnType::Float,
    ColumnType::Boolean,
    ColumnType::Timestamp,
    ColumnType::Date,
    ColumnType::Decimal(DecimalType::new(9, 3).expect("valid")),
];

struct Generator {
    random: StdRng,
}

impl Generator {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.random).expect("a choice")
    }

    fn column_type(&mut self) -> ColumnType {
        self.pick(&TYPES)
    }

    fn text(&mut self) -> String {
        let pieces = self.pick(&[0, 1, 1, 1, 2, 3, 6]);
        let text: String = (0..pieces).map(|_| self.pick(&PIECES)).collect();
        // Some are longer than the samples from which an import detects the format.
        text.repeat(if self.random.random_ratio(1, 40) { 70_000 / text.len().max(1) } else { 1 })
    }

    fn bytes(&mut self) -> Vec<u8> {
        match self.random.random_range(0..10) {
            0 => (0..self.random.random_range(1..20)).map(|_| self.random.random()).collect(),
            1 => [self.pick(&BINARY), self.text().as_bytes()].concat(),
            2 => format!("[{}]", self.json(ColumnType::Json)).into_bytes(),
            _ => self.text().into_bytes(),
        }
    }

    fn json(&mut self, column_type: ColumnType) -> String {
        match column_type {
            _ if self.random.random_ratio(1, 8) => "null".to_owned(),
            ColumnType::Text => Value::from(self.text()).to_string(),
            ColumnType::Integer => self.random.random::<i64>().to_string(),
            ColumnType::Float => self.pick(&["1.50", "-0.0", "1e-7", "3", "1.250"]).to_owned(),
            ColumnType::Boolean => self.random.random::<bool>().to_string(),
            ColumnType::Timestamp => "\"2026-02-01T10:30:00Z\"".to_owned(),
            ColumnType::Date => "\"2026-02-01\"".to_owned(),
            ColumnType::Decimal(_) => self.pick(&["1.50", "-3", "1.250"]).to_owned(),
            ColumnType::Json => match self.random.random_range(0..8) {
                0 => self.pick(&UNUSUAL_JSON).to_owned(),
                1 => format!("{}{}", "[".repeat(200), "]".repeat(200)),
                2 => r#""\ud800""#.to_owned(),
                _ => {
                    let column_type = self.column_type();
                    self.json(column_type)
                }
            },
        }
    }

    fn columns(&mut self) -> Vec<Column> {
        let mut columns: Vec<Column> = Vec::new();
        for _ in 0..self.random.random_range(1..6) {
            let name: String = self.text().chars().take(20).collect();
            // CSV reserves `_key`.
            if name != "_key" && columns.iter().all(|column| column.name != name) {
                columns.push(Column { name, column_type: self.column_type(), nullable: true });
            }
        }
        columns
    }

    /// A value that CSV keeps byte for byte: with declared columns, an object of just those.
    fn value(&mut self, columns: &[Column]) -> Vec<u8> {
        if columns.is_empty() {
            return self.bytes();
        }
        let members = columns.iter().map(|Column { name, column_type, .. }| {
            format!("{}:{}", Value::from(name.as_str()), self.json(*column_type))
        });
        format!("{{{}}}", members.collect::<Vec<_>>().join(",")).into_bytes()
    }

    fn rows(&mut self, options: &TableOptions) -> Vec<ImportRow> {
        let mut rows = Vec::new();
        // In a table of one row, that row alone decides how the format is detected.
        for _ in 0..self.pick(&[1, 3, 30]) {
            let mut key = self.bytes();
            key.truncate(KEY_BYTES_MAX);
            if options.kind != TableKind::Versioned {
                let row = ImportRow::put(key, self.value(&options.columns));
                let expires = options.kind == TableKind::Plain && self.random.random_ratio(1, 5);
                let in_2100 = Expiry::At(Timestamp::from_micros(4_102_444_800_000_001));
                rows.push(if expires { row.expiry(in_2100) } else { row });
                continue;
            }
            for earlier in 0..self.random.random_range(1..4) {
                let row = match earlier > 0 && self.random.random() {
                    true => ImportRow::delete(key.clone()),
                    false => ImportRow::put(key.clone(), self.value(&options.columns)),
                };
                // From before the calendar begins until 2005.
                let start = self.pick(&[-(1 << 61), -(1 << 58), 0]);
                rows.push(
                    row.version(Timestamp::from_micros(self.random.random_range(start..1 << 50))),
                );
            }
        }
        // Not every row is deleted: an empty export does not say which table to create.
        let last = ImportRow::put("\u{10ffff}", self.value(&options.columns));
        rows.extend((options.kind == TableKind::Versioned).then_some(last));
        rows
    }
}

/// A key, a value or `None` for a deletion, a version and an expiry.
type Stored = (bytes::Bytes, Option<bytes::Bytes>, Option<Timestamp>, Option<Timestamp>);

async fn stored(table: &Table, all_versions: bool) -> Vec<Stored> {
    if !all_versions {
        let rows = table.scan().rows();
        let rows = rows.map_ok(|row| (row.key, Some(row.value), row.version, row.expires_at));
        return rows.try_collect().await.expect("scans");
    }
    let pages: Vec<_> = table.scan().version_pages().try_collect().await.expect("scans");
    let versions = pages.into_iter().flat_map(|page| page.rows);
    versions.map(|row| (row.key, row.value, Some(row.version), None)).collect()
}

/// A node, and the binary that exports its tables. This build imports them.
struct Trial<'a> {
    node: &'a Node,
    folder: &'a Path,
    client: Client,
    exporter: &'a Path,
}

impl Trial<'_> {
    async fn check(&self, seed: u64, generator: &mut Generator, options: TableOptions) {
        let table = self.client.create_table("original", options.clone()).await.expect("creates");
        let written = table.import(stream::iter([generator.rows(&options)])).await.expect("writes");
        assert_eq!(written.rows_failed, 0, "seed {seed}: {written:?}");
        let versions: &[bool] =
            if options.kind == TableKind::Versioned { &[false, true] } else { &[false] };
        for (format, all_versions) in
            versions.iter().flat_map(|all| [("csv", all), ("ndjson", all)])
        {
            let mut export = in_folder(Command::new(self.exporter), self.folder);
            export.args(["export", "original", "--format", format, "--server", &self.node.http]);
            let is_this_build = self.exporter == program("breccia");
            let latest = is_this_build.then_some("--latest");
            let export =
                run(export.args(all_versions.then_some("--versions").or(latest)), b"").ok();
            let start: String = export.chars().take(1_000).collect();
            let case = format!("seed {seed}, {}, {format}: {start:?}", options.kind);
            // An import creates all but monoid tables by itself; declared types must agree with it.
            if matches!(options.kind, TableKind::Monoid(_)) || generator.random.random() {
                self.client.create_table("copy", options.clone()).await.expect("creates");
            }
            let imported = self.node.run_with(&["import", "copy", "-"], export.as_bytes());
            assert_eq!(imported.code, 0, "{}{case}", imported.err);
            let mut expected = stored(&table, *all_versions).await;
            // The CSV of earlier releases has no column for expiries.
            expected
                .iter_mut()
                .filter(|_| format == "csv" && !is_this_build)
                .for_each(|row| row.3 = None);
            let copy = self.client.table("copy").await.expect("exists");
            let found = stored(&copy, *all_versions).await;
            assert_eq!(found.len(), expected.len(), "{case}");
            found.iter().zip(&expected).for_each(|(row, same)| assert_eq!(row, same, "{case}"));
            self.client.drop_table("copy").await.expect("drops");
        }
        self.client.drop_table("original").await.expect("drops");
    }
}

fn check_exports_of(exporter: &Path, seeds: Range<u64>) {
    let count = std::env::var("BRECCIA_EXPORT_SEEDS").map(|seeds| seeds.parse().expect("a number"));
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--shards", "2", "--log", "warn"]);
    Runtime::new().expect("a runtime").block_on(async {
        let client = Client::connect([&node.http]).await.expect("connects");
        let trial = Trial { node: &node, folder: folder.path(), client, exporter };
        for seed in count.map_or(seeds, |count| 0..count) {
            let mut generator = Generator { random: StdRng::seed_from_u64(seed) };
            let monoid = generator.pick(&["monoid:max:bytes", "monoid:hll"]);
            for (kind, has_columns) in [
                ("plain", false),
                ("plain", true),
                ("versioned", false),
                ("versioned", true),
                (monoid, false),
            ] {
                let kind = kind.parse().expect("a kind");
                let columns = if has_columns { generator.columns() } else { Vec::new() };
                let options = TableOptions { kind, columns, ..TableOptions::default() };
                trial.check(seed, &mut generator, options).await;
            }
        }
    });
}

#[test]
fn arbitrary_rows_come_back_from_every_format() {
    check_exports_of(&program("breccia"), 0..repetitions(2, 4));
}

#[test]
fn arbitrary_rows_come_back_from_the_exports_of_the_previous_release() {
    check_exports_of(&released::binary(released::PREVIOUS), 0..repetitions(1, 4));
}
