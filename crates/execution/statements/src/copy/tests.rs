//! The expected rows and SQLSTATEs are those of PostgreSQL 18, except for the byte order mark.

use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_dialect::catalog::SettingEntry;
use breccia_postgres_dialect::statement::{Command, CopyTarget};
use breccia_postgres_dialect::{Catalog, Scope, Session, Statement, TableColumn, UserTable, parse};
use breccia_postgres_values::{Context, Modifier, Result, Type, Value};
use breccia_schema::{Column, ColumnDefault, ColumnId, DefaultKind, Key, Schema};
use rand::prelude::*;

use super::reader::Reader;

const HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\x01?";

struct NoSession;

impl Session for NoSession {
    fn user(&self) -> &str {
        ""
    }

    fn database(&self) -> &str {
        "breccia"
    }

    fn process_id(&self) -> i32 {
        0
    }

    fn setting(&self, _: &str) -> Option<String> {
        None
    }

    fn set_setting(&self, _: &str, _: Option<&str>, _: bool) -> Result<()> {
        Ok(())
    }

    fn settings(&self) -> Vec<SettingEntry> {
        Vec::new()
    }

    fn sleep(&self, _: Duration) -> Result<()> {
        Ok(())
    }
}

/// Resolves a `copy` into the table `t (a int default 0, b text)`.
fn target(options: &str) -> Result<Arc<CopyTarget>> {
    let columns = vec![TableColumn::new("a", Type::INT4), TableColumn::new("b", Type::TEXT)];
    let typed = columns
        .iter()
        .zip(1..)
        .map(|(it, id)| Column::new(ColumnId(id), &it.name, it.ty, Modifier::NONE));
    let mut typed = Vec::from_iter(typed);
    typed[0].default =
        Some(ColumnDefault { sql: "0".into(), kind: DefaultKind::Constant("0".into()) });
    let schema = Some(Arc::new(Schema::new(typed, Vec::new(), Key::Generated)?));
    let table = UserTable { id: 100, name: "t".into(), columns, schema, ..UserTable::default() };
    let catalog = Catalog::new(vec![Arc::new(table)]);
    let scope = Scope { catalog: &catalog, session: &NoSession, context: &Context::default() };
    match parse(&format!("copy t from stdin {options}"))?.remove(0) {
        Statement::Command { command: Command::CopyFrom(copy), .. } => {
            copy.resolve(&scope).map(Arc::new)
        }
        Statement::Rejected(error) => Err(error),
        other => panic!("{other:?}"),
    }
}

/// Returns the rows, or the SQLSTATE and the place of the error.
fn read(target: &Arc<CopyTarget>, data: &[u8], chunk_bytes: usize) -> String {
    let mut reader = Reader::new(Arc::clone(target));
    let mut rows = Vec::new();
    for chunk in data.chunks(chunk_bytes).map(Some).chain([None]) {
        reader.push(chunk);
        while !reader.is_drained() {
            let batch = match reader.read(&Context::default()) {
                Ok(batch) => batch,
                Err(error) => {
                    return error.context().unwrap().replace("COPY t,", error.state().as_str());
                }
            };
            for row in batch.rows {
                let mut shown = ["default", "default"].map(String::from);
                for (value, &position) in row.values.iter().zip(&batch.columns) {
                    shown[position] = match value {
                        Value::Int(number) => number.to_string(),
                        Value::Text(text) => text.to_string(),
                        other => format!("{other:?}"),
                    };
                }
                rows.push(shown.join(":"));
            }
        }
    }
    rows.join(" ")
}

fn check(options: &str, data: &[u8], expected: &str) {
    let target = target(options).unwrap();
    for chunk_bytes in 1..=data.len() + 1 {
        assert_eq!(
            read(&target, data, chunk_bytes),
            expected,
            "{} by {chunk_bytes}",
            data.escape_ascii()
        );
    }
}

/// cockroach#68805
#[test]
fn text_and_csv_may_be_split_anywhere() {
    for [options, data, expected] in [
        ["", "", ""],
        ["", "\u{feff}1\té\r\n\\N\t\\\\N\r\n", "1:é Null:\\N"],
        ["", "1\ta\r2\tb\r", "1:a 2:b"],
        ["", "1\t\\x\\x41g\\1011\\t\\\n\\", "1:xAgA1\t\n"],
        ["", "1\ta\n\\.\njunk", "1:a"],
        ["", "1\ta\\.\n", "22P04 line 1"],
        ["", "1\ta\r\n2\tb\n", "22P04 line 2"],
        ["", "1\t\\0", "22021 line 1, column b"],
        ["", "1\n", "22P04 line 1, column b"],
        ["", "1\ta\t", "22P04 line 1"],
        ["(default 'D')", "1\tw\nD\tx\n3\ty", "1:w default:x 3:y"],
        ["(default 'D', on_error ignore)", "1\tD", "22P04 line 1"],
        ["(on_error ignore)", "x\ta\n1\tb\ny\tc\n2\td", "1:b 2:d"],
        ["(on_error ignore, reject_limit 1)", "x\ta\ny\tb", "22P02 line 2, column a"],
        ["csv header", "any\n1,a\"b,\"\"\"c\n2,\"\"\n3,", "1:ab,\"c 2: 3:Null"],
        ["csv escape '!' delimiter ';'", "1;\"!\"!a!!\"\n2;!", "1:\"!a! 2:!"],
        ["csv force null b force not null b", "1,\"\"\n2,", "1:Null 2:"],
        ["csv", "1,a\n1,\"a\nb\"\nx,\n", "22P02 line 4, column a"],
        ["csv", "1,\"a\n", "22P04 line 1"],
        ["csv", "1,a\n\\.\n", "22P02 line 2, column a"],
        ["(format csv, header match)", "\u{feff}a,\"b\"\n1,x", "1:x"],
        ["(format csv, header match)", "a,c\n", "22P04 line 1"],
    ] {
        check(options, data.as_bytes(), expected);
    }
    check("(header)", b"\xff\n1\ta\n", "22021 line 1");
}

#[test]
fn common_mistakes_get_a_hint() {
    let hint = |options: &str, data: &[u8]| {
        let mut reader = Reader::new(target(options).unwrap());
        reader.push(Some(data));
        reader.push(None);
        let Err(error) = reader.read(&Context::default()) else { panic!("the data is valid") };
        error.hint().unwrap_or_default().to_owned()
    };
    for [options, data, expected] in [
        ["", "1,x\n", "(FORMAT csv)"],
        ["csv", "1;x\n", "DELIMITER ';'"],
        ["csv", "1\tx\n", "tabs"],
        ["csv", "A,B\n", "HEADER"],
        ["csv header", "Title\na,b\n", "lines above"],
        ["csv", "1,x\n\n", "empty line"],
    ] {
        assert!(hint(options, data.as_bytes()).contains(expected), "{data:?}");
    }
    assert!(hint("csv", b"1,\xf4\n").contains("ENCODING 'WIN1252'"));
    assert!(target("(encoding 'latin2')").unwrap_err().hint().unwrap().contains("--encoding"));
    assert_eq!(hint("csv", b"x,y\n"), "");
    assert_eq!(hint("csv", b"\"1,x\"\n"), "");
}

#[test]
fn western_encodings_are_converted() {
    check("(encoding 'WIN1252')", b"1\t\x80\xe9\\xc3\\xa9\n", "1:€éé");
    check("csv encoding 'latin1'", b"1,\x80\xe9\n", "1:\u{80}é");
    check("csv encoding 'windows-1252'", b"1,a\n2,\x81\n", "22P05 line 2");
}

#[test]
fn binary_data_may_be_split_anywhere() {
    let rows = |rows: &[u8], expected| check("binary", &[HEADER, rows].concat(), expected);
    rows(b"\0\x02\0\0\0\x04\0\0\0\x07\xff\xff\xff\xff\xff\xff", "7:Null");
    rows(b"\0\x02\xff\xff\xff\xff\0\0\0\x01x", "Null:x");
    rows(b"\0\x02\0\0\0\x01a\xff\xff\xff\xff", "08P01 line 1, column a");
    rows(b"\0\x02\0\0", "22P04 line 1");
    rows(b"\0\x01", "22P04 line 1");
    rows(b"\xff\xffx", "22P04 line 1");
    check("binary", b"", "22P04 line 1");
}

#[test]
fn contradictory_options_are_rejected() {
    for [options, state] in [
        ["(reject_limit 1)", "22023"],
        ["(on_error x)", "22023"],
        ["(format binary, on_error ignore)", "42601"],
        ["(force_null (a))", "0A000"],
        ["(format csv, force_null (z))", "42703"],
        ["(format csv, force_quote (a))", "0A000"],
        ["(format csv, default ',')", "0A000"],
    ] {
        assert_eq!(target(options).unwrap_err().state().as_str(), state, "{options}");
    }
}

#[test]
fn random_data_gives_the_same_result_however_it_is_split() {
    let mut random = StdRng::seed_from_u64(1);
    for options in ["format text", "format csv", "format csv, escape '\\'"] {
        let target = target(&format!("({options}, delimiter ',', on_error ignore)")).unwrap();
        for _ in 0..1_000 {
            let pieces = ["1,", "\n1,", "\r", "\n", "\"", "\\", ".", "x", "N", "é"];
            let data: String = (0..8).map(|_| *pieces.choose(&mut random).unwrap()).collect();
            assert_eq!(
                read(&target, data.as_bytes(), 1),
                read(&target, data.as_bytes(), 99),
                "{data:?}"
            );
        }
    }
}
