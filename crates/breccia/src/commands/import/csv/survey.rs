//! The first pass over a CSV or TSV file, which infers the column types and finds the records that
//! are not rows.

use anyhow::Result;
use breccia_types::{Column, ColumnType};

use super::records::{Record, Records};
use crate::commands::import::inference::Evidence;
use crate::commands::import::keys::Keys;
use crate::field::Commas;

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

/// What a file holds.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) columns: Vec<Surveyed>,
    pub(super) rows: u64,
    /// The line numbers of records that are not rows, each with a description.
    pub(super) left_out: Vec<(u64, &'static str)>,
    /// Notes on ambiguous input and how it was interpreted.
    pub(super) doubts: Vec<String>,
}

/// A column of the file.
#[derive(Debug)]
pub(super) struct Surveyed {
    pub(super) name: String,
    /// The name as JSON, and a colon.
    pub(super) label: String,
    pub(super) evidence: Evidence,
    /// How its fields are read, once all have been seen.
    pub(super) column_type: ColumnType,
    pub(super) commas: Commas,
}

/// Reads the records to their end.
pub(super) fn survey(
    mut records: Records,
    names: &[String],
    keys: &Keys,
    declared: &[Column],
) -> Result<Survey> {
    let has_commas = records.dialect.delimiter != b',';
    let mut survey = Survey::default();
    for name in names {
        let declared = declared.iter().find(|column| column.name == *name);
        let evidence = Evidence::of_column(declared.map(|column| column.column_type));
        let (name, label) = (name.clone(), serde_json::to_string(name)? + ":");
        let (column_type, commas) = (ColumnType::Text, Commas::Never);
        survey.columns.push(Surveyed { name, label, evidence, column_type, commas });
    }
    // The first record may hold units and the last one a total, so both are examined after the
    // others.
    let (mut first, mut last) = (None, None);
    while let Some((_, record)) = records.next()? {
        let Some(record) = record.ok().filter(|record| !record.is_blank()) else { continue };
        if first.is_none() {
            first = Some(record);
        } else if let Some(before) = last.replace(record) {
            survey.take(&before, keys, has_commas);
        }
    }
    if let Some(last @ Record { line, .. }) = &last {
        let is_called_total = is_called_total(last);
        if is_called_total && survey.is_summed_up_by(last, first.as_ref(), has_commas) {
            survey.left_out.push((*line, "a total"));
        } else {
            survey.take(last, keys, has_commas);
            survey.doubts.extend(is_called_total.then(|| format!(
                "line {line} is imported as a row although it is labeled as a total, because no \
                 column adds up to it"
            )));
        }
    }
    if let Some(first) = &first {
        let has_key = keys.columns().all(|name| survey.field(first, name).is_some());
        if !has_key && survey.is_measured_in(first) {
            survey.left_out.push((first.line, "units"));
        } else {
            survey.take(first, keys, has_commas);
        }
    }
    survey.decide(has_commas);
    Ok(survey)
}

impl Survey {
    /// The text of a record in a column, if it has a value there.
    pub(super) fn field<'r>(&self, record: &'r Record, name: &str) -> Option<(&Surveyed, &'r str)> {
        let (index, column) = self.columns.iter().enumerate().find(|(_, own)| own.name == name)?;
        Some((column, record.present(index)?))
    }

    /// Adds a record to the survey. A record without a key is an invalid line and does not affect
    /// the types.
    fn take(&mut self, record: &Record, keys: &Keys, has_commas: bool) {
        if keys.of(|name| Some(self.field(record, name)?.1)).is_err() {
            return;
        }
        self.rows += 1;
        for (index, column) in self.columns.iter_mut().enumerate() {
            if let Some(text) = record.present(index) {
                column.evidence.observe_text(text, has_commas);
            }
        }
    }

    /// Whether a record contains only the units of numeric columns.
    fn is_measured_in(&self, record: &Record) -> bool {
        let columns = self.columns.iter().enumerate();
        let fields = columns.filter_map(|(index, column)| Some((column, record.present(index)?)));
        let mut fields = fields.peekable();
        fields.peek().is_some()
            && fields.all(|(column, text)| {
                let mut own = Evidence::default();
                own.observe_text(text, true);
                has_no_text(&column.evidence) && !has_no_text(&own)
            })
    }

    /// Whether a record that is labeled as a total really is one: it lacks a field that rows have,
    /// has text where they have none, or holds the sum of a column. `first` has not been surveyed
    /// yet.
    fn is_summed_up_by(&self, total: &Record, first: Option<&Record>, has_commas: bool) -> bool {
        let mut is_named = false;
        self.columns.iter().enumerate().any(|(index, column)| {
            let in_first = first.and_then(|first| first.present(index));
            let Some(text) = total.present(index) else {
                return column.evidence.present > 0 || in_first.is_some();
            };
            if !std::mem::replace(&mut is_named, true) {
                return has_no_text(&column.evidence);
            }
            let mut others = column.evidence.clone();
            in_first.into_iter().for_each(|text| others.observe_text(text, has_commas));
            others.adds_up_to(text, has_commas)
        })
    }

    /// Decides the type of each column, and how to read the separators in its numbers.
    fn decide(&mut self, has_commas: bool) {
        // A file with decimal commas in one column has points between thousands in the others.
        let mut all = self.columns.iter().map(|column| &column.evidence);
        let is_clear = all.any(|seen| seen.has_decimal_commas() && !seen.has_unclear_commas());
        for Surveyed { name, evidence: seen, column_type, commas, .. } in &mut self.columns {
            let is_whole = seen.declared == Some(ColumnType::Integer);
            let has_thousands = seen.may_have_thousands() && (is_clear || is_whole);
            *column_type = if has_thousands { ColumnType::Integer } else { seen.type_of_texts() };
            if has_thousands || seen.has_decimal_commas() {
                *commas = Commas::Usual;
            } else if has_commas && (is_whole || seen.declared == Some(ColumnType::Float)) {
                *commas = Commas::Perhaps;
            }
            let (marks, taken) = if has_thousands {
                ("periods", "thousands separators: if they are decimal points, use commas instead")
            } else if seen.may_have_thousands() {
                ("periods", "decimal points: if they separate thousands, remove them")
            } else if seen.has_unclear_commas() && !is_clear {
                ("commas", "decimal commas: if they separate thousands, remove them")
            } else {
                continue;
            };
            let doubt = format!("the {marks} in the numbers of column {name} are read as");
            self.doubts.push(format!("{doubt} {taken}"));
        }
    }
}

fn has_no_text(column: &Evidence) -> bool {
    column.present > 0 && column.type_of_texts() != ColumnType::Text
}

/// Whether a record is labeled as a total.
fn is_called_total(record: &Record) -> bool {
    let mut present = (0..record.len()).filter_map(|index| record.present(index));
    let first = present.next().unwrap_or_default().trim_end_matches(':').to_lowercase();
    TOTALS.contains(&first.as_str()) && present.next().is_some()
}

#[cfg(test)]
mod tests {
    use super::super::dialect::Dialect;
    use super::*;
    use crate::commands::import::lines::Lines;
    use crate::commands::import::tests::Asked;

    fn surveyed(text: &str, asked: Asked<'_>, declared: &[Column]) -> Result<Survey> {
        let (names, records) = Records::open(Lines::of(text), Dialect::plain(b','))?;
        survey(records, &names, &asked.keys().expect("keys"), declared)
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
        assert_eq!(survey.left_out, [(7, "a total"), (2, "units")]);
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
    fn a_total_without_a_gap_is_told_by_its_sum_or_by_text_among_numbers() {
        for (rows, is_total) in [
            ("a,b\nx,1\ny,2.5\nTotal,3.5\n", true),
            ("a,b\nx,1\nTotal,1\n", true),
            ("a,b\n1,1\n2,2\nTotal,7\n", true),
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
        use ColumnType::{Integer, Text};
        let text = "id,at,n,more\n1,2026-01-01,1,1\n2,never,2,x\n3,2026-01-03,3,3\n4,,4,w\n";
        let (name, column_type) = ("n".to_owned(), ColumnType::Integer);
        let declared = [Column { name, column_type, nullable: false }];
        let survey = surveyed(text, Asked::key("{id}").version("at"), &declared).expect("valid");
        assert_eq!(types(&survey), [Integer, Text, Integer, Integer]);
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
