//! Tests that the rows of a CSV export come back through the importer's reader.

use breccia_transfer::exported::csv::{Header, Versions};
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_types::{ColumnType, TableOptions, Timestamp};
use bytes::Bytes;

use super::records::tests::records_of;

fn options(kind: &str, columns: &[&str]) -> TableOptions {
    let columns = columns.iter().map(|name| breccia_types::Column {
        name: (*name).to_owned(),
        column_type: ColumnType::Json,
        nullable: true,
    });
    let kind = kind.parse().expect("a kind");
    TableOptions { kind, columns: columns.collect(), ..TableOptions::default() }
}

fn row(key: &'static [u8], content: Content) -> ExportedRow {
    let version = Some(Timestamp::from_micros(1_000_007));
    ExportedRow { key: Bytes::from_static(key), content, version, expires_at: None }
}

fn value(value: &'static [u8]) -> Content {
    Content::Value(Bytes::from_static(value))
}

fn written(header: &Header, rows: &[ExportedRow]) -> String {
    let mut out = Vec::new();
    header.write(&mut out).expect("writes");
    for row in rows {
        header.write_row(&mut out, row, Some("12")).expect("writes");
    }
    String::from_utf8(out).expect("UTF-8")
}

fn read(text: &str) -> Vec<ExportedRow> {
    let (names, records) = records_of(text);
    let header = Header::read(&names).expect("a header");
    let rows = records.iter().map(|record| header.row_of(record.fields()).expect("a row"));
    rows.collect()
}

#[test]
fn members_are_columns_and_come_back_as_they_were() {
    let header = Header::of(&options("versioned", &["a", "b"]), Versions::All);
    let rows: Vec<_> = [
        r#"{"a":1.50,"b":"x"}"#,
        r#"{"a":"1.50","b":null}"#,
        r#"{"a":"","b":"null"}"#,
        r#"{"a":true,"b":"true"}"#,
        r#"{"a":"x,\"y\"","b":"line\r\nline"}"#,
        r#"{"a":[1, 2],"b":"[1, 2]"}"#,
        r#"{"a":{},"b":"{}"}"#,
        r#"{"a":" 5","b":"5 "}"#,
        r#"{"a":"\"quoted\"","b":"\"open"}"#,
        r#"{"a":123456789012345678901234567890,"b":1e999}"#,
    ]
    .iter()
    .map(|text| row(b"k", value(text.as_bytes())))
    .chain([row(b"k", Content::Deleted)])
    .collect();
    let text = written(&header, &rows);
    let start = "_key,_version,_deleted,a,b\nk,1970-01-01T00:00:01.000007Z,,1.50,x\n";
    assert!(text.starts_with(start), "{text}");
    assert_eq!(read(&text), rows);
}

#[test]
fn whole_values_come_back_where_no_columns_are_known() {
    let header = Header::of(&options("versioned", &[]), Versions::All);
    let values = [&b""[..], b"\xff\x00", b"{\"a\": 1}", b"base64:", b"a\r\n\n,\"", b"NA", b" "];
    let rows: Vec<_> = values.into_iter().map(|text| row(b"\xfe", value(text))).collect();
    let text = written(&header, &rows);
    assert!(text.starts_with("_key,_version,_deleted,_value\n"), "{text}");
    assert_eq!(read(&text), rows);
}

#[test]
fn states_come_back_and_what_people_see_of_them_does_not_count() {
    let header = Header::of(&options("monoid:count", &[]), Versions::Latest);
    let state = Content::State(Bytes::from_static(b"\x01\xff"));
    let rows = [ExportedRow { version: None, ..row(b"k", state) }];
    let text = written(&header, &rows);
    assert_eq!(text, "_key,_value,_state\nk,12,Af8=\n");
    assert_eq!(read(&text), rows);
}

#[test]
fn members_that_are_no_columns_are_counted_and_values_without_members_refused() {
    let header = Header::of(&options("plain", &["a", "_value"]), Versions::Latest);
    let plain = |text| ExportedRow { version: None, ..row(b"k", value(text)) };
    let write = |text| header.write_row(&mut Vec::new(), &plain(text), None);
    assert_eq!(write(b"{\"a\":1,\"b\":2,\"c\":3,\"d\":null}").expect("an object"), 2);
    assert!(write(b"5").is_err() && write(b"text").is_err());
}

#[test]
fn a_collection_keeps_its_version_and_expiry_unless_the_table_declares_columns() {
    let expires_at = Some(Timestamp::from_micros(2_000_000));
    let rows = [ExportedRow { expires_at, ..row(b"k", value(b"{}")) }];
    let header = |columns| Header::of(&options("plain", columns), Versions::Latest);
    assert_eq!(read(&written(&header(&[]).with_collections(), &rows)), rows);
    let refused = header(&["a"]).with_collections().write_row(&mut Vec::new(), &rows[0], None);
    assert!(refused.expect_err("a collection").to_string().contains("--format ndjson"));
}
