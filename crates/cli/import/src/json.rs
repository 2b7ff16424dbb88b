//! Rows of NDJSON files and JSON arrays. Each row has its own types, so the file is read once.

mod layout;
mod spelling;

use std::collections::{HashMap, HashSet};

use anyhow::Result;
use breccia_client::{Column, ColumnType};
use breccia_command::exit::Failure;
use breccia_transfer::exported::definition::is_end;
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_types::export::is_definition;
use indexmap::IndexMap;
use serde_json::{Map, Value};

use self::spelling::Respelling;
use super::Rows;
use super::block::Block;
use super::dates::DateSample;
use super::floats::{long_members, rounded_members};
use super::inference::Members;
use super::keys::Keys;
use super::lines::{Line, Lines, Numbered};
use super::local_days::Days;
use super::object::{Member, Object, RawObject};
use super::schema::{Rules, Schema, quote_strings};
use super::source::Text;
use super::table::RowForm;

/// The maximum number of lines, and of bytes, that are examined before the import starts.
const FIRST_LINES: usize = 1_000;
const FIRST_BYTES: usize = 4 << 20;

struct Documents {
    lines: Lines,
    /// `None` for an export, whose rows have their keys.
    keys: Option<Keys>,
    kind: Option<RowForm>,
    /// The line of an export that defines its table.
    definition: Option<Vec<u8>>,
    /// The number of definitions that have been read, less that of end markers.
    unfinished_exports: i64,
    members: Members,
    /// The names of the columns that the table has a type for.
    known: HashSet<String>,
    json_columns: Vec<String>,
    respelling: Respelling,
    notes: Vec<String>,
    /// The key of the last row, whose memory is reused.
    key: String,
    block: Block,
}

/// The rows of a text that begins with `first`. Without keys it must be an export: each of the
/// first lines that is a JSON object must have the form of one. `array` is the value of `--rows`.
pub(super) fn open(
    first: &[u8],
    text: Text,
    keys: Option<Keys>,
    array: Option<&str>,
    schema: &Schema,
) -> Result<Box<dyn Rows>> {
    let text = layout::lines_of(first, text, array);
    let mut lines = if keys.is_none() { Lines::of_export(text) } else { Lines::new(text) };
    let mut first = lines.peek(FIRST_LINES, FIRST_BYTES)?;
    let respelling = keys.as_ref().map(|_| Respelling::of(&first, schema)).unwrap_or_default();
    first.iter_mut().for_each(|line| respelling.apply(line));
    let (mut members, mut objects, mut faults) = (Members::default(), Vec::new(), Vec::new());
    for line in first.iter().filter(|line| is_row(line)) {
        match members_of(line) {
            Ok(object) => {
                members.observe(&object, &[]);
                objects.push(line);
            }
            // An export copies JSON values that are too deep to parse, or have huge numbers.
            Err(_) if keys.is_none() && exported(line).is_ok() => objects.push(line),
            Err(reason) => faults.push(format!("line {}: {reason}", line.number)),
        }
    }
    if let ([], [fault, ..]) = (objects.as_slice(), faults.as_slice()) {
        let is_one_document = array.is_none() && first.iter().any(|line| line.whole().is_err());
        let advice =
            if is_one_document { "; if the rows are inside an object, use --rows" } else { "" };
        let reason = format!("{fault}; none of the first lines can be imported{advice}");
        return Err(Failure::fix(reason).into());
    }
    let outer = objects.first().copied().filter(|_| array.is_none());
    let (keys, kind) = match objects.iter().copied().map(exported).collect::<Result<Vec<_>, _>>() {
        Ok(rows) if keys.is_none() => {
            let has_versions = rows.iter().any(|row| row.version.is_some());
            let has_states = rows.iter().any(|row| matches!(row.content, Content::State(_)));
            (None, rows.first().map(|_| RowForm { has_versions, has_states }))
        }
        Ok(rows) if rows.is_empty() && first.len() < FIRST_LINES => (keys, None),
        _ => {
            let keys = Keys::require(keys, &members.names())
                .map_err(|failure| with_advice(failure, outer))?;
            schema.check_dates(&members.names())?;
            let kind = RowForm { has_versions: keys.version.is_some(), has_states: false };
            (Some(keys), Some(kind))
        }
    };
    let (rules, notes) = rules_of(&objects, keys.as_ref(), schema);
    let known = schema.columns.iter().map(|column| column.name.clone()).collect();
    let members = Members::with_rules(rules);
    let json_columns = schema.json_columns.clone();
    let definition = definition_in(&first).filter(|_| keys.is_none());
    Ok(Box::new(Documents {
        lines,
        keys,
        kind,
        definition,
        unfinished_exports: 0,
        members,
        known,
        json_columns,
        respelling,
        notes,
        key: String::new(),
        block: Block::default(),
    }))
}

fn definition_in(lines: &[Line]) -> Option<Vec<u8>> {
    lines.iter().map(|line| &line.bytes).find(|line| is_definition(line) && !is_end(line)).cloned()
}

/// Suggests `--rows` if the first object contains an array of objects.
fn with_advice(failure: Failure, first: Option<&Line>) -> Failure {
    match first.and_then(|line| array_of_objects(&object(line).ok()?)) {
        Some(path) => Failure::new(
            failure.exit(),
            format!("{failure}; to import the objects in the array, use --rows {path:?}"),
        ),
        None => failure,
    }
}

/// Returns the rules for a file that starts with these objects, and notes on its new columns.
fn rules_of(first: &[&Line], keys: Option<&Keys>, schema: &Schema) -> (Rules, Vec<String>) {
    let mut samples = IndexMap::<String, DateSample>::new();
    let may_add_columns = !schema.is_export && !schema.is_typed;
    let objects = first.iter().filter(|_| may_add_columns).filter_map(|line| object(line).ok());
    let mut days = HashMap::<String, Days>::new();
    for (name, value) in objects.flatten() {
        let seen = days.entry(name.clone()).or_default();
        match &value {
            Value::Null => {}
            Value::String(text) => seen.observe(text),
            _ => *seen = Days::Mixed,
        }
        let sample = samples.entry(name);
        let sample = sample.or_insert_with_key(|name| DateSample::new(schema.date_format(name)));
        value.as_str().into_iter().filter(|it| !it.is_empty()).for_each(|it| sample.observe(it));
    }
    samples.retain(|name, _| schema.type_in_table(name).is_none() && schema.rule(name).is_none());
    let (mut rules, mut notes) = (schema.rules(), Vec::new());
    for (name, sample) in &samples {
        if schema.is_reserved(name) {
            notes.push(format!("the field {name} is stored, but SQL reserves its name: rename it"));
        } else if sample.has_given_format() {
            rules.0.push(schema.rule_of_type(name, ColumnType::Date));
        } else if days.get(name) == Some(&Days::Local)
            && keys.is_some_and(|keys| !keys.contains(name) && keys.version.as_ref() != Some(name))
            && let Some(rule) = schema.rule_for_guessed_dates(name)
        {
            rules.0.push(rule);
        } else {
            notes.extend(sample.note(name, schema.retyping_step()));
        }
    }
    (rules, notes)
}

/// The path of the first array of objects that an object contains, at any depth.
fn array_of_objects(object: &Map<String, Value>) -> Option<String> {
    object.iter().find_map(|(name, value)| match value {
        Value::Array(elements) => elements.first()?.is_object().then(|| name.clone()),
        Value::Object(inner) => Some(format!("{name}.{}", array_of_objects(inner)?)),
        _ => None,
    })
}

impl Documents {
    fn row(&mut self, line: &Line) -> Result<ExportedRow, String> {
        let Some(keys) = &self.keys else {
            let mut row = exported(line)?;
            self.members.observe_content(&mut row.content);
            return Ok(row);
        };
        let json = line.bytes.trim_ascii();
        let object = members_of(line)?;
        if !self.members.has_order_of(&object)
            && let Some(name) = object.repeated_name()
        {
            return Err(format!("the object has the member {name:?} twice: remove or rename one"));
        }
        let long = long_members(json);
        let fitted = self.members.rules.fit(&object, json, &rounded_members(&long))?;
        let object = fitted.as_deref().map_or(object, Object::of);
        let text = fitted.as_deref().unwrap_or(json);
        let version = keys.write(&mut self.key, line.number, |it| key_part(&object, text, it))?;
        self.members.observe(&object, &long);
        let mut value = fitted.clone().unwrap_or_else(|| self.block.copy(json));
        if self.json_columns.iter().any(|it| matches!(object.get(it), Some(Member::Text(_)))) {
            value = quote_strings(&value, &self.json_columns)?;
        }
        let key = self.block.copy(self.key.as_bytes());
        Ok(ExportedRow { key, content: Content::Value(value), version, expires_at: None })
    }
}

impl Rows for Documents {
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>> {
        let line = next_row(&mut self.lines, &mut self.unfinished_exports)?;
        Ok(line.map(|mut line| {
            self.respelling.apply(&mut line);
            (line.number, self.row(&line))
        }))
    }

    fn kind(&self) -> Option<RowForm> {
        self.kind
    }

    fn definition(&self) -> Option<&[u8]> {
        self.definition.as_deref()
    }

    fn has_expiry_times(&self) -> bool {
        self.keys.is_none()
    }

    fn is_cut_off(&self) -> bool {
        self.unfinished_exports > 0
    }

    fn columns(&self) -> Option<Vec<Column>> {
        self.members.columns()
    }

    fn seen_names(&self) -> Vec<String> {
        self.members.names()
    }

    fn wide_columns(&self) -> Vec<String> {
        self.members.wide_columns()
    }

    fn has_whole_rows(&self) -> bool {
        self.keys.is_none()
    }

    fn notes(&self) -> Vec<String> {
        let notes = self.notes.iter().cloned().chain(self.members.rules.notes());
        // An export has the values that its table had.
        let numbers = self.keys.iter().flat_map(|_| self.members.notes_on_numbers(&self.known));
        notes.chain(numbers).collect()
    }
}

/// Returns the next row, and counts the definitions and end markers before it.
fn next_row(lines: &mut Lines, unfinished_exports: &mut i64) -> Result<Option<Line>> {
    loop {
        match lines.find(|line| !line.is_blank())? {
            Some(line) if is_end(&line.bytes) => *unfinished_exports -= 1,
            Some(line) if is_definition(&line.bytes) => *unfinished_exports += 1,
            row => return Ok(row),
        }
    }
}

fn is_row(line: &Line) -> bool {
    !line.is_blank() && !is_definition(&line.bytes)
}

fn exported(line: &Line) -> Result<ExportedRow, String> {
    ExportedRow::read(str::from_utf8(line.whole()?).map_err(|_| "the line is not valid UTF-8")?)
}

fn members_of(line: &Line) -> Result<Object<'_>, String> {
    // The slower parser has the better reasons.
    Object::parse(line.whole()?).ok_or_else(|| object(line).err().unwrap_or_default())
}

fn object(line: &Line) -> Result<Map<String, Value>, String> {
    match serde_json::from_slice(line.whole()?) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err("the line is valid JSON, but not an object".to_owned()),
        Err(error) => Err(explain(&error, &line.bytes)),
    }
}

fn explain(error: &serde_json::Error, line: &[u8]) -> String {
    let column = error.column();
    let rest = line.get(column.saturating_sub(1)..).unwrap_or_default();
    match ["NaN", "Infinity"].into_iter().find(|word| rest.starts_with(word.as_bytes())) {
        Some(word) => format!("{word} at column {column} is not valid JSON: write null instead"),
        // The position in the message counts from the line's start: its line is always 1.
        None => error.to_string().replace(" at line 1 column", " at column"),
    }
}

/// A member of an object, as a part of a key. `json` is the text of the object.
fn key_part(object: &Object<'_>, json: &[u8], name: &str) -> Option<String> {
    match object.get(name)? {
        Member::Null | Member::Nested => None,
        Member::Text(text) => Some(text.to_string()),
        Member::Bool(value) => Some(value.to_string()),
        // A float has neither the spelling of a number nor all its digits.
        Member::Number(it) if it.is_f64() => Some(RawObject::of(json).get(name)?.get().to_owned()),
        Member::Number(number) => Some(number.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Asked, all};
    use super::*;

    fn read(key: &str, text: &str) -> Vec<Result<(String, String), (u64, String)>> {
        all(&mut *Asked::key(key).open("a.json", text).expect("valid"))
    }

    #[test]
    fn the_elements_of_an_array_are_lines_and_other_text_is_left_alone() {
        let values = |text| read("{k}", text).into_iter().map(|row| row.expect("a row").1);
        let array =
            "\u{feff}[\n {\"k\":1,\"a\": [1,\n2], \"b\": \"],\\\\\"},\r\n {\"k\": \"\\\"}\"} ]\n";
        let elements = [r#"{"k":1,"a": [1, 2], "b": "],\\"}"#, r#"{"k": "\"}"}"#];
        assert_eq!(values(array).collect::<Vec<_>>(), elements);
        let lines = values("{\"k\":1,\"a\":[1]}\n{\"k\":2}\n");
        assert_eq!(lines.collect::<Vec<_>>(), ["{\"k\":1,\"a\":[1]}", "{\"k\":2}"]);
        assert_eq!(all(&mut *Asked::default().open("a.json", "[]").expect("valid")), []);
    }

    #[test]
    fn members_of_any_line_are_columns() {
        let open = |text| Asked::default().open("a.json", text).map(|rows| rows.kind());
        let unkeyed =
            open("{\"a\":1}\n\nnope\n[1]\n{\"b\":\"x\",\"a\":2}\n").expect_err("no export");
        assert!(unkeyed.to_string().ends_with("the columns of the file are a, b"), "{unkeyed}");
        assert!(open("\nnope\n[1]\n").expect_err("no object").to_string().contains("line 2"));
        assert_eq!(open("\n").expect("empty"), None);
    }

    #[test]
    fn an_export_is_recognised_if_every_line_is_of_its_form() {
        let kind = |text| Asked::default().open("a.json", text).ok()?.kind();
        let export =
            "{\"key\":\"a\",\"value\":{\"x\":1}}\n{\"key_base64\":\"YQ==\",\"value\":\"t\"}\n";
        assert_eq!(kind(export), Some(RowForm::default()));
        let versions = "{\"key\":\"a\",\"deleted\":true,\"version\":1}\n{\"key\":\"a\"";
        assert_eq!(kind(versions), Some(RowForm { has_versions: true, has_states: false }));
        let mixed = "{\"key\":\"a\",\"value\":1}\n{\"key\":\"a\",\"other\":1}\n";
        let refused = Asked::default().open("a.json", mixed).err().expect("no export");
        assert!(refused.to_string().starts_with("no key template given"), "{refused}");
    }

    #[test]
    fn rows_of_an_ndjson_file_keep_their_bytes() {
        const TEXT: &str = "{\"a\": 1.50}\nnope\n {\"a\":\"x\"} \n{\"a\":null}\n";
        let mut reader = Asked::key("k{a}").open("a.json", TEXT).expect("valid");
        let rows = all(&mut *reader);
        assert_eq!(rows[0], Ok(("k1.50".into(), "{\"a\": 1.50}".into())));
        assert_eq!(rows[1].as_ref().expect_err("no JSON").0, 2);
        assert_eq!(rows[2], Ok(("kx".into(), "{\"a\":\"x\"}".into())));
        assert_eq!(rows[3].as_ref().expect_err("null key").0, 4);
        let columns = reader.columns().expect("known");
        assert_eq!(columns[0].column_type, ColumnType::Json, "a number and a text");
    }

    #[test]
    fn a_number_in_a_key_is_spelled_as_in_the_file() {
        for number in ["1.10", "1e2", "1700000000.123456701", "9007199254740993.0"] {
            let line = format!("{{\"id\":{number}}}");
            assert_eq!(read("{id}", &line), [Ok((number.to_owned(), line))]);
        }
    }

    #[test]
    fn an_object_with_a_repeated_name_is_invalid() {
        let lines = [r#"{"k":1,"a":1}"#, r#"{"k":2,"a":1,"a":2}"#, r#"{"k":3,"\u006b":4}"#];
        let rows = read("{k}", &lines.join("\n"));
        rows[0].as_ref().expect("valid");
        assert!(rows[1].as_ref().expect_err("repeats a").1.contains("\"a\" twice"));
        assert!(rows[2].as_ref().expect_err("repeats k").1.contains("\"k\" twice"));
    }

    #[test]
    fn an_object_with_a_huge_number_is_not_said_to_be_no_object() {
        let opened = Asked::key("{k}").open("a.json", "{\"k\":1e400}\n");
        let reason = opened.err().expect("too large").to_string();
        assert!(reason.contains("out of range") && !reason.contains("object"), "{reason}");
    }

    #[test]
    fn whole_numbers_of_any_length_are_keys_by_all_their_digits() {
        let rows = read("{id}", "{\"id\":18446744073709551617}\n{\"id\":-18446744073709551618}\n");
        let keys: Vec<_> = rows.into_iter().map(|row| row.expect("a row").0).collect();
        assert_eq!(keys, ["18446744073709551617", "-18446744073709551618"]);
    }
}
