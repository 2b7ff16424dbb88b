//! Opens texts as `import` opens files, for the tests of this module, and tests unusual exports.

mod values;

use indicatif::ProgressBar;

use super::keys::Keys;
use super::source::Source;
use super::*;

/// The options of an import, and what its table declares.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Asked<'a> {
    key: Option<&'a str>,
    version: Option<&'a str>,
}

impl<'a> Asked<'a> {
    pub(super) fn key(key: &'a str) -> Self {
        Self { key: Some(key), ..Self::default() }
    }

    pub(super) fn version(self, column: &'a str) -> Self {
        Self { version: Some(column), ..self }
    }

    pub(super) fn keys(self) -> Option<Keys> {
        self.key.map(|key| Keys::parse(key, self.version.map(str::to_owned)).expect("a template"))
    }

    pub(super) fn open(self, name: &str, text: &str) -> Result<Box<dyn Rows>> {
        let import = Import { key: self.key.map(str::to_owned), ..Import::default() };
        import.open(&mut source(name, text), self.keys(), &import.schema(Vec::new()), Some(""))
    }
}

/// A file of this name and text.
pub(super) fn source(name: &str, text: impl AsRef<[u8]>) -> Source {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join(name);
    std::fs::write(&path, text).expect("writes");
    let inputs = breccia_files::list(&path, Default::default()).expect("a file");
    Source::open(&inputs[0], None, &ProgressBar::hidden()).expect("opens")
}

/// The keys and values of the remaining rows, and the bad lines between them.
pub(super) fn all(rows: &mut dyn Rows) -> Vec<Result<(String, String), (u64, String)>> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
    let all = std::iter::from_fn(|| rows.next().expect("reads")).map(|(line, row)| match row {
        Ok(row) => Ok((text(&row.key), text(row.content.bytes()))),
        Err(reason) => Err((line, reason)),
    });
    all.collect()
}

/// The rows of an export, all of which must be valid.
fn restored(text: &str) -> Vec<(String, String)> {
    let rows = all(&mut *Asked::default().open("export", text).expect("an export"));
    rows.into_iter().map(|row| row.expect("a row")).collect()
}

fn row(key: &str, value: &str) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

#[test]
fn the_lines_within_a_value_do_not_change_how_an_export_is_read() {
    let value = "a,b,c,\n".repeat(5);
    assert_eq!(restored(&format!("_key,_value\nk,\"{value}\"\n")), [row("k", &value)]);
    assert_eq!(restored("_key,_value,\nk,v,\n"), [row("k", "v")], "saved with a last delimiter");
}

#[test]
fn a_blank_record_of_an_export_is_a_row_only_where_the_empty_key_belongs() {
    assert_eq!(restored("_key,_value\n,\nk,v\n,\n"), [row("", ""), row("k", "v")]);
}

#[test]
fn an_export_is_recognized_whatever_json_its_values_hold() {
    let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
    for value in [deep.as_str(), "[1e999]", r#"["\ud800"]"#] {
        assert_eq!(restored(&format!(r#"{{"key":"k","value":{value}}}"#)), [row("k", value)]);
    }
}

#[test]
fn an_exported_value_may_have_any_number_of_lines() {
    let value = "\n".repeat(1_000_001);
    assert!(restored(&format!("_key,_value\nk,\"{value}\"\n")) == [row("k", &value)]);
}

#[test]
fn an_exported_value_may_be_six_times_as_long_as_it_is_stored() {
    // Such as a sparse bitmap.
    let bytes = lines::LINE_BYTES_MAX / 6 + 1;
    let line = format!(r#"{{"key":"k","value":"{}"}}"#, r"\u0000".repeat(bytes));
    assert!(restored(&line) == [row("k", &"\0".repeat(bytes))]);
}
