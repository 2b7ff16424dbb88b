//! Tests that the rows of a CSV export come back through the importer's reader.

use breccia_transfer::exported::csv::{Extent, Header, Versions, Writer};
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_types::csv::CsvForm;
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

fn writer(options: &TableOptions, versions: Versions) -> Writer {
    Writer::new(options, versions, Extent::Everything, CsvForm::Exact)
}

fn written(header: &Writer, rows: &[ExportedRow]) -> String {
    let mut out = Vec::new();
    header.write_header(&mut out).expect("writes");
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
    let header = writer(&options("versioned", &["a", "b"]), Versions::All);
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
    let start = "_key,_version,_deleted,a,b,_other\nk,1970-01-01T00:00:01.000007Z,,1.50,x,\n";
    assert!(text.starts_with(start), "{text}");
    assert_eq!(read(&text), rows);
}

#[test]
fn whole_values_come_back_where_no_columns_are_known() {
    let header = writer(&options("versioned", &[]), Versions::All);
    let values = [&b""[..], b"\xff\x00", b"{\"a\": 1}", b"base64:", b"a\r\n\n,\"", b"NA", b" "];
    let rows: Vec<_> = values.into_iter().map(|text| row(b"\xfe", value(text))).collect();
    let text = written(&header, &rows);
    assert!(text.starts_with("_key,_version,_deleted,_value\n"), "{text}");
    assert_eq!(read(&text), rows);
}

#[test]
fn states_come_back_and_what_people_see_of_them_does_not_count() {
    let header = writer(&options("monoid:count", &[]), Versions::Latest);
    let state = Content::State(Bytes::from_static(b"\x01\xff"));
    let rows = [ExportedRow { version: None, ..row(b"k", state) }];
    let text = written(&header, &rows);
    assert_eq!(text, "_key,_value,_state\nk,12,Af8=\n");
    assert_eq!(read(&text), rows);
}

#[test]
fn expiry_times_undeclared_fields_and_values_without_members_come_back() {
    let header = writer(&options("plain", &["a", "_value"]), Versions::Latest);
    let expires_at = Some(Timestamp::from_micros(2_000_000));
    let values = [
        &br#"{"a":1,"z":"x,y","_value":3,"d":null}"#[..],
        br#"{"a":""}"#,
        b"5",
        b"",
        b" ",
        b"{not JSON}",
        b"\xff",
    ];
    let rows =
        values.map(|text| ExportedRow { version: None, expires_at, ..row(b"k", value(text)) });
    let text = written(&header, &rows);
    assert!(text.starts_with("_key,a,_expires_at,_other\n"), "{text}");
    assert_eq!(read(&text), rows);
}

#[test]
fn a_collection_keeps_its_version_and_expiry_whatever_the_table_declares() {
    let expires_at = Some(Timestamp::from_micros(2_000_000));
    let rows = [ExportedRow { expires_at, ..row(b"k", value(br#"{"type":"set"}"#)) }];
    for columns in [&[][..], &["a", "type"]] {
        let options = options("plain", columns);
        let header = Writer::new(&options, Versions::Latest, Extent::Collections, CsvForm::Exact);
        assert_eq!(read(&written(&header, &rows)), rows);
    }
}
