//! The first pass over a CSV or TSV file, which infers the column types and finds the records that
//! are not rows.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};

use anyhow::Result;
use breccia_command::exit::Failure;
use breccia_transfer::field::Field;
use breccia_types::ColumnType;

use super::Layout;
use super::column::Surveyed;
use super::records::{Record, Records, column_name};
use super::separators::{Hints, Seen};
use super::tally::Tally;
use crate::format::Decimal;
use crate::keys::Keys;
use crate::schema::Schema;

/// The labels that identify the last line of a table as a total.
const TOTALS: [&str; 12] = [
    "total",
    "totals",
    "grand total",
    "sum",
    "summe",
    "gesamt",
    "gesamtsumme",
    "somme",
    "totale",
    "totaal",
    "suma",
    "soma",
];

const TOTAL: &str = "a total; to import it as a row, use --keep-totals";

/// What a file holds.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) columns: Vec<Surveyed>,
    pub(super) rows: u64,
    /// The line numbers of records that are not rows, each with a description.
    pub(super) left_out: Vec<(u64, &'static str)>,
    /// Notes on ambiguous input and how it was interpreted.
    pub(super) doubts: Vec<String>,
    /// The texts that the user has declared to be missing values.
    pub(super) nulls: Vec<String>,
    headers: Tally,
    pub(super) repeated_header: RepeatedHeader,
    /// The key of the last record, whose memory is reused.
    key: String,
}

/// How a record that equals the header is read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RepeatedHeader {
    /// It cannot be a row, because a column has no text.
    #[default]
    Skipped,
    /// It can be a row.
    Ambiguous,
    /// It can be a row, and the file has no header.
    Row,
}

/// What the table and the user specify about the fields of a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fields<'a> {
    pub(crate) schema: &'a Schema,
    /// Whether the fields in quotes are the text cells of a workbook, and so not numbers.
    pub(crate) has_text_cells: bool,
    pub(crate) decimal: Option<Decimal>,
    pub(crate) layout: Layout,
}

/// Reads the records to their end.
pub(super) fn survey(
    mut records: Records,
    names: &[String],
    keys: &Keys,
    fields: Fields<'_>,
) -> Result<Survey> {
    let delimiter = records.dialect.delimiter;
    let (stored, doubts) = fields.schema.stored_names(names);
    let mut survey = Survey { doubts, nulls: fields.schema.nulls.clone(), ..Survey::default() };
    for (name, stored) in names.iter().zip(stored) {
        let mut column = Surveyed::new(name, stored, delimiter, fields)?;
        column.is_key = keys.columns().chain(&keys.version).any(|key| key == name);
        survey.columns.push(column);
    }
    let all_names: HashSet<&str> = names.iter().map(String::as_str).collect();
    // Most fields differ from every name in their first byte, and need not be hashed.
    let initials: BTreeSet<_> = names.iter().map(|name| name.bytes().next()).collect();
    let is_name = |text: &str| initials.contains(&text.bytes().next()) && all_names.contains(text);
    // The first record may hold units and the last one a total, so both are examined after the
    // others.
    let (mut first, mut last) = (None, None);
    while let Some((line, record)) = records.next()? {
        let Some(record) = record.ok().filter(|record| !record.is_blank()) else { continue };
        if survey.is_header(&record) {
            survey.headers.add(line, "");
        } else if record.names().all(is_name)
            && record.names().collect::<HashSet<_>>().len() == names.len().max(2)
        {
            return Err(Failure::fix(format!(
                "line {line} is a header with the columns in another order: import each of the \
                 concatenated files separately"
            ))
            .into());
        } else if first.is_none() {
            first = Some(record);
        } else if let Some(before) = last.replace(record) {
            survey.take(&before, keys);
            records.recycle(before);
        }
    }
    if let Some(last) = last.take_if(|_| fields.layout.keep_totals) {
        survey.take(&last, keys);
    }
    survey.take_ends(first.as_ref(), last.as_ref(), keys);
    survey.decide(delimiter, fields).map_err(Failure::fix)?;
    Ok(survey)
}

impl Survey {
    fn decide(&mut self, delimiter: u8, fields: Fields<'_>) -> Result<(), String> {
        let numeric = self.columns.iter().filter(|column| column.has_numbers());
        let hints = Hints {
            seen: numeric.map(|column| column.separators.seen).fold(Seen::default(), Seen::union),
            is_comma_separated: delimiter == b','
                && !fields.has_text_cells
                && !self.columns.iter().any(Surveyed::has_comma_numbers),
        };
        let numbers_use_na = self.columns.iter().any(Surveyed::has_na_among_numbers);
        for column in &mut self.columns {
            self.doubts.extend(column.decide(hints, numbers_use_na, fields.schema)?);
        }
        Ok(())
    }

    pub(super) fn decide_repeated_headers(&mut self, has_header: bool) {
        let Some((line, _)) = self.headers.first else { return };
        let count = self.headers.count;
        if self.columns.iter().any(|column| column.column_type != ColumnType::Text) {
            self.doubts.push(format!("skipped line {line}: a repeated header ({count} in total)"));
        } else if has_header {
            self.repeated_header = RepeatedHeader::Ambiguous;
        } else {
            self.repeated_header = RepeatedHeader::Row;
        }
    }

    /// The field of a record in a column, unless it is empty or declared to be missing.
    pub(super) fn field<'r>(
        &self,
        record: &'r Record,
        name: &str,
    ) -> Option<(&Surveyed, Field<'r>)> {
        let (index, column) = self.columns.iter().enumerate().find(|(_, own)| own.name == name)?;
        Some((column, value(record, index, &self.nulls).filter(|field| !field.text.is_empty())?))
    }

    /// Whether a record repeats the header, as in concatenated files. With a single column, such a
    /// record is more likely a row.
    pub(super) fn is_header(&self, record: &Record) -> bool {
        let mut fields = record.names().zip(&self.columns).enumerate();
        self.columns.len() > 1
            && fields.all(|(position, (field, column))| match field {
                "" => column.name == column_name(position, field),
                _ => column.name == field,
            })
    }

    /// Adds a record to the survey. A record without a key is an invalid line and does not affect
    /// the types.
    fn take(&mut self, record: &Record, keys: &Keys) {
        let mut key = std::mem::take(&mut self.key);
        let field = |name: &str| {
            let (column, Field { text, .. }) = self.field(record, name)?;
            let is_version = keys.version.as_deref() == Some(name);
            Some(if is_version { column.in_given_format(text) } else { Cow::Borrowed(text) })
        };
        if keys.write(&mut key, record.line, field).is_err() {
            return;
        }
        self.key = key;
        self.rows += 1;
        for (index, column) in self.columns.iter_mut().enumerate() {
            if let Some(field) = value(record, index, &self.nulls) {
                column.observe(record.line, field);
            }
        }
    }

    /// Adds the first and the last record, unless they hold units or a total.
    fn take_ends(&mut self, first: Option<&Record>, last: Option<&Record>, keys: &Keys) {
        let total = last.filter(|last| is_called_total(last));
        if let Some(last) = last.filter(|_| total.is_none()) {
            self.take(last, keys);
        }
        if let Some(first) = first {
            let has_key = keys.columns().all(|name| self.field(first, name).is_some());
            if !has_key && self.is_measured_in(first) {
                self.left_out.push((first.line, "units"));
            } else {
                self.take(first, keys);
            }
        }
        let Some(total @ Record { line, .. }) = total else { return };
        if self.is_summed_up_by(total) {
            self.left_out.push((*line, TOTAL));
        } else {
            self.take(total, keys);
            self.doubts.push(format!(
                "line {line} is imported as a row although it is labeled as a total, because its \
                 values are not the sums of several rows"
            ));
        }
    }

    /// The columns in which a record has a value, each with its text.
    fn values<'s>(&'s self, record: &'s Record) -> impl Iterator<Item = (&'s Surveyed, &'s str)> {
        let columns = self.columns.iter().enumerate();
        let all = columns.filter_map(|(at, it)| Some((it, value(record, at, &self.nulls)?.text)));
        all.filter(|(_, text)| !text.is_empty())
    }

    /// Whether a record contains only units, none of which could be a value of its column.
    fn is_measured_in(&self, record: &Record) -> bool {
        let units = self.values(record).map(|(column, text)| column.compare_unit(text));
        units.collect::<Option<Vec<_>>>().is_some_and(|units| units.contains(&true))
    }

    /// Whether a record has nothing but its label and the sums of columns.
    fn is_summed_up_by(&self, total: &Record) -> bool {
        let sums = self.values(total).skip(1).map(|(column, text)| column.compare_total(text));
        sums.collect::<Option<Vec<_>>>().is_some_and(|sums| sums.contains(&true))
    }
}

/// The field of a record at a position, unless it is declared to be missing.
pub(super) fn value<'r>(record: &'r Record, index: usize, nulls: &[String]) -> Option<Field<'r>> {
    record.get(index).filter(|field| nulls.iter().all(|null| null != field.text))
}

/// Whether a record is labeled as a total.
fn is_called_total(record: &Record) -> bool {
    let mut present = (0..record.len()).filter_map(|index| record.present(index));
    let first = present.next().unwrap_or_default().trim_end_matches(':').to_lowercase();
    TOTALS.contains(&first.as_str()) && present.next().is_some()
}

#[cfg(test)]
mod tests {
    use breccia_types::Column;

    use super::super::dialect::Dialect;
    use super::*;
    use crate::lines::Lines;
    use crate::tests::Asked;

    fn surveyed(text: &str, asked: Asked<'_>, declared: &[Column]) -> Result<Survey> {
        let (names, records) = Records::open(Lines::of(text), Dialect::plain(b','))?;
        let schema = &Schema { columns: declared.to_vec(), ..Schema::default() };
        survey(
            records,
            &names,
            &asked.keys().expect("keys"),
            Fields { schema, has_text_cells: false, decimal: None, layout: Layout::default() },
        )
    }

    fn csv(text: &str) -> Result<Survey> {
        surveyed(text, Asked::key("{a}"), &[])
    }

    fn types(survey: &Survey) -> Vec<ColumnType> {
        survey.columns.iter().map(|column| column.column_type).collect()
    }

    #[test]
    fn units_totals_and_rows_without_a_key_are_no_rows_and_tell_no_types() {
        let text = "id,name,price\n,,EUR\n1,Tea,2.5\n,Milk,none\n2,Bread,3\n,,\nTotal,,5.5\n";
        let survey = surveyed(text, Asked::key("{id}"), &[]).expect("valid");
        assert_eq!(types(&survey), [ColumnType::Integer, ColumnType::Text, ColumnType::Float]);
        assert_eq!(survey.left_out, [(2, "units"), (7, TOTAL)]);
        for rows in [
            "a,b\nTea,n/a\nMilk,2\n",
            "a,b,c\n,Tea,n/a\n1,Milk,2\n",
            "a,b\nTotal,1\n",
            "a,b\nx,1\nTotal,2\n",
        ] {
            assert_eq!(csv(rows).expect("valid").left_out, [], "{rows}");
        }
    }

    #[test]
    fn a_last_line_is_a_total_only_if_all_its_values_are_sums() {
        for (rows, is_total) in [
            ("a,b\nx,1\ny,2.5\nTotal,3.5\n", true),
            ("a,b\nx,1\nTotal,1\n", false),
            ("a,b,c\nShell,2026,\nTotal,2026,\n", false),
            ("a,b\nx,0\ny,10\nTotal,10\n", false),
            ("a,b\n1,1\n2,2\nTotal,7\n", false),
            ("a,b,c\nShell,1.79,24h\nAral,1.75,shop\nTotal,1.81,\n", false),
            ("a,b,c\nx,1,1\ny,2,2\nTotal,3,4\n", false),
            ("a,b,c\nx,1,p\ny,2,q\nTotal,3,r\n", false),
            ("a,b\nx,0\ny,0\nTotal,0\n", false),
            ("a,b,c\nx,$1.50,1.125\ny,$2,NA\nTotal,$3.50,1.125\n", true),
            ("a,b\nx,1\ny,2.5\nTotal,4\n", false),
            ("a,b\nx,p\ny,q\nTotal,r\n", false),
        ] {
            let survey = csv(rows).expect("valid");
            assert_eq!(survey.left_out.len(), usize::from(is_total), "{rows}");
            assert_eq!(survey.doubts.concat().contains("a total"), !is_total, "{rows}");
        }
    }

    #[test]
    fn rows_without_a_version_tell_no_types() {
        use ColumnType::{Date, Integer};
        let text = "id,at,n,more\n1,2026-01-01,1,1\n2,never,2,x\n3,2026-01-03,3,3\n4,,4,w\n";
        let (name, column_type) = ("n".to_owned(), ColumnType::Integer);
        let declared = [Column { name, column_type, nullable: false }];
        let survey = surveyed(text, Asked::key("{id}").version("at"), &declared).expect("valid");
        assert_eq!(types(&survey), [Integer, Date, Integer, Integer]);
    }

    #[test]
    fn types_come_from_the_whole_file_and_not_from_bad_lines() {
        let rows = Asked::key("{a}").open("a.csv", "a,b,c\n1,x,NA\n2,y,2.5\nbad\n3.5,z,1\n");
        let columns = rows.expect("valid").columns().expect("columns");
        let shown: Vec<_> = columns
            .iter()
            .map(|column| (column.name.as_str(), column.column_type, column.nullable))
            .collect();
        assert_eq!(
            shown,
            [
                ("a", ColumnType::Float, false),
                ("b", ColumnType::Text, false),
                ("c", ColumnType::Float, true),
            ]
        );
    }

    #[test]
    fn a_header_that_cannot_name_columns_is_refused() {
        for text in ["", "a,b,a\n", "\"a\n"] {
            assert!(csv(text).is_err(), "{text}");
        }
        let columns = csv(",a\n0,1\n").expect("valid").columns;
        assert!(columns.iter().map(|column| &column.name).eq(["column_1", "a"]));
    }
}
