//! Converts records to rows: typed JSON objects, or the rows of an export.

use std::borrow::Cow;

use anyhow::Result;
use breccia_transfer::exported::csv::Header;
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_transfer::field::{Field, integer, whole, write_json};
use breccia_types::{Column, ColumnType};

use super::column::Surveyed;
use super::records::{Record, Records};
use super::survey::{self, RepeatedHeader, Survey};
use crate::Rows;
use crate::block::Block;
use crate::inference::Members;
use crate::keys::Keys;
use crate::lines::Numbered;
use crate::rule::Rule;
use crate::table::RowForm;

const UNFINISHED_LINE: &str = "the last line has no line break, so the export may be cut off: \
    export the table again, or add the line break if the line is complete";

const AMBIGUOUS_HEADER: &str = "the line repeats the header, but could be a row; to skip it, use \
    --skip-invalid; to import it, name the columns with --columns, and use --skip-lines 1";

/// The rows of a file that has been surveyed.
pub(super) struct Table {
    records: Records,
    keys: Keys,
    survey: Survey,
    /// The key and the value of the last row, whose memory is reused.
    key: String,
    value: Vec<u8>,
    block: Block,
}

impl Rows for Table {
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>> {
        while let Some((line, record)) = self.records.next()? {
            let is_left_out = self.survey.left_out.iter().any(|(other, _)| *other == line);
            let is_header = record.as_ref().is_ok_and(|record| self.survey.is_header(record));
            match self.survey.repeated_header {
                RepeatedHeader::Skipped if is_header => continue,
                RepeatedHeader::Ambiguous if is_header => {
                    return Ok(Some((line, Err(AMBIGUOUS_HEADER.to_owned()))));
                }
                _ => {}
            }
            if !is_left_out && !record.as_ref().is_ok_and(Record::is_blank) {
                let row = record.and_then(|record| {
                    let row = self.row(&record);
                    self.records.recycle(record);
                    row
                });
                return Ok(Some((line, row)));
            }
        }
        Ok(None)
    }

    fn kind(&self) -> Option<RowForm> {
        Some(RowForm { has_versions: self.keys.version.is_some(), has_states: false })
    }

    fn columns(&self) -> Option<Vec<Column>> {
        let (all, rows) = (self.survey.columns.iter(), self.survey.rows);
        Some(
            all.filter_map(|own| own.evidence.column(&own.stored, own.column_type, rows)).collect(),
        )
    }

    fn names(&self) -> Option<Vec<String>> {
        Some(self.survey.columns.iter().map(|column| column.name.clone()).collect())
    }

    fn notes(&self) -> Vec<String> {
        let columns = &self.survey.columns;
        let amounts = columns.iter().filter_map(|it| it.amounts.as_ref()?.note(&it.name));
        let rules = columns.iter().flat_map(|column| &column.rule).flat_map(Rule::notes);
        amounts.chain(rules).collect()
    }
}

impl Table {
    pub(super) fn new(records: Records, keys: Keys, survey: Survey) -> Self {
        Self {
            records,
            keys,
            survey,
            key: String::new(),
            value: Vec::new(),
            block: Block::default(),
        }
    }

    fn row(&mut self, record: &Record) -> Result<ExportedRow, String> {
        let field = |name: &str| self.survey.field(record, name).map(key_part);
        let version = self.keys.write(&mut self.key, record.line, field)?;
        let value = &mut self.value;
        value.clear();
        for (index, column) in self.survey.columns.iter_mut().enumerate() {
            value.push(if index == 0 { b'{' } else { b',' });
            value.extend_from_slice(column.label.as_bytes());
            match survey::value(record, index, &self.survey.nulls)
                .filter(|field| !column.is_null(*field))
            {
                None => value.extend_from_slice(b"null"),
                Some(field) if write(value, column, field)? => {}
                Some(Field { text, .. }) => {
                    Err(format!("{text:?} does not fit the type of column {}", column.name))?
                }
            }
        }
        value.push(b'}');
        let key = self.block.copy(self.key.as_bytes());
        let content = Content::Value(self.block.copy(value));
        Ok(ExportedRow { key, content, version, expires_at: None })
    }
}

/// The text of a field in a key. Numbers are normalized, so the key does not depend on their
/// format.
fn key_part<'r>((column, field): (&Surveyed, Field<'r>)) -> Cow<'r, str> {
    if column.is_verbatim() && !field.text.as_bytes().contains(&b'.') {
        return field.text.into();
    }
    if column.rule.as_ref().is_some_and(Rule::is_temporal) {
        return column.in_given_format(field.text);
    }
    let text = column.plain(field);
    // What else the column holds does not change the keys of whole numbers.
    let types = [Some(column.column_type), column.evidence.declared];
    match whole(&text).filter(|_| types.contains(&Some(ColumnType::Integer))) {
        Some(digits) if digits.len() < text.len() => digits.to_owned().into(),
        _ => text,
    }
}

/// Writes a field as JSON, if its column holds it.
fn write(out: &mut Vec<u8>, column: &mut Surveyed, field: Field<'_>) -> Result<bool, String> {
    // Most fields of most files need no rule.
    if column.column_type == ColumnType::Integer && integer(field.text).is_some() {
        out.extend_from_slice(field.text.as_bytes());
        return Ok(true);
    }
    if column.rule.as_ref().is_some_and(|rule| rule.is_extreme(field.text)) {
        return Ok(write_json(out, ColumnType::Text, field.text));
    }
    column.check_placeholder(field.text)?;
    if column.is_verbatim() {
        return Ok(write_json(out, column.column_type, field.text));
    }
    let plain = column.plain(field);
    let text = match &mut column.rule {
        Some(rule) => rule.fit(&plain)?,
        None => Cow::Borrowed(&*plain),
    };
    if let Some(amounts) = column.amounts.as_mut().filter(|_| plain != field.text) {
        amounts.record(&column.name, field.text, &text)?;
    }
    if let Some(rule) = &column.rule {
        column.column_type = rule.column_type;
    }
    Ok(write_json(out, column.column_type, &text))
}

/// The rows of an export.
pub(super) struct Exported {
    pub(super) records: Records,
    pub(super) header: Header,
    pub(super) members: Members,
    /// Whether a record was read.
    pub(super) has_begun: bool,
    pub(super) has_whole_rows: bool,
}

impl Rows for Exported {
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>> {
        // Spreadsheets add blank records below a table. An empty key is in quotes, except in the
        // exports of the first release; as the smallest key, it is in the first record.
        let is_blank = |record: &Record| record.is_blank() && record.fields().all(|f| !f.quoted);
        while let Some((line, record)) = self.records.next()? {
            let is_first = !std::mem::replace(&mut self.has_begun, true);
            if is_first || !record.as_ref().is_ok_and(is_blank) {
                if self.records.ends_midline() {
                    return Ok(Some((line, Err(UNFINISHED_LINE.to_owned()))));
                }
                let mut row = record.and_then(|record| self.header.row_of(record.fields()));
                row.iter_mut().for_each(|row| self.members.observe_content(&mut row.content));
                return Ok(Some((line, row)));
            }
        }
        Ok(None)
    }

    fn kind(&self) -> Option<RowForm> {
        let (has_versions, has_states) = (self.header.has_versions(), self.header.has_states());
        Some(RowForm { has_versions, has_states })
    }

    fn columns(&self) -> Option<Vec<Column>> {
        self.members.columns()
    }

    fn wide_columns(&self) -> Vec<String> {
        self.members.wide_columns()
    }

    fn has_expiry_times(&self) -> bool {
        self.header.has_expiry_times()
    }

    fn has_whole_rows(&self) -> bool {
        self.has_whole_rows
    }

    fn notes(&self) -> Vec<String> {
        self.members.rules.notes()
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::Timestamp;

    use crate::tests::{Asked, all};

    #[test]
    fn rows_of_a_csv_file_are_typed_objects_and_bad_lines_are_numbered() {
        const TEXT: &str = "a,b\n1,x\n2\n,y\n3,NA\n";
        let rows = all(&mut *Asked::key("{a}").open("a.csv", TEXT).expect("valid"));
        assert_eq!(rows[0], Ok(("1".into(), r#"{"a":1,"b":"x"}"#.into())));
        assert_eq!(rows[1].as_ref().expect_err("short").0, 3);
        assert_eq!(rows[2].as_ref().expect_err("no key").0, 4);
        assert_eq!(rows[3], Ok(("3".into(), r#"{"a":3,"b":"NA"}"#.into())));
    }

    #[test]
    fn a_total_of_several_lines_is_left_out_whole() {
        const TEXT: &str = "a,b\n1,2\n2,3\nTotal,\"$5\n\"\n";
        let rows = all(&mut *Asked::key("{a}").open("a.csv", TEXT).expect("valid"));
        assert!(matches!(rows[..], [Ok(_), Ok(_)]), "{rows:?}");
    }

    #[test]
    fn a_version_column_gives_each_row_its_instant() {
        const TEXT: &str = "k,at\na,1970-01-01T00:00:01Z\na,never\na,\n";
        let mut rows = Asked::key("{k}").version("at").open("a.csv", TEXT).expect("valid");
        let first = rows.next().expect("reads").expect("a row").1.expect("good");
        assert_eq!(first.version, Some(Timestamp::from_micros(1_000_000)));
        let bad: Vec<u64> =
            all(&mut *rows).into_iter().filter_map(|row| row.err().map(|bad| bad.0)).collect();
        assert_eq!(bad, [3, 4]);
    }
}
