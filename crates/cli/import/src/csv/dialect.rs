//! Detects the layout of a CSV or TSV file from its first lines, because the same table can be
//! saved in many ways.

use super::Layout;
use super::records::{Record, column_name, split_lines};
use crate::format::DELIMITERS;
use crate::lines::Line;

/// The percentage of lines that must have the same number of fields for another delimiter to be
/// chosen.
const SHARE_PERCENT: usize = 90;

/// The layout of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dialect {
    /// What separates fields.
    pub(super) delimiter: u8,
    /// The number of the last line above the header: a title, or a note.
    pub(super) above: u64,
    /// Whether spaces around fields do not count.
    pub(super) trims: bool,
    /// Whether each line ends with a trailing delimiter.
    pub(super) ends_empty: bool,
    pub(super) quotes: Quotes,
}

/// What a quote at the start of a field means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quotes {
    /// It encloses the field.
    Enclosing,
    /// It encloses the field, which is invalid if its lines look like rows.
    Doubtful,
    /// It is a part of the text.
    Literal,
}

impl Quotes {
    /// Many programs write TSV without regard to quotes.
    pub(super) const fn of(layout: Layout, delimiter: u8) -> Self {
        if layout.no_quotes {
            Self::Literal
        } else if delimiter == b'\t' && !layout.multiline {
            Self::Doubtful
        } else {
            Self::Enclosing
        }
    }
}

/// The lines as one delimiter splits them.
struct Split {
    delimiter: u8,
    /// The number of the first line that is not blank.
    start: Option<u64>,
    records: Vec<Record>,
    /// The number of fields that most lines have, and how many these are.
    fields: usize,
    count: usize,
}

impl Dialect {
    /// The standard layout with this delimiter.
    pub(super) const fn plain(delimiter: u8) -> Self {
        Self { delimiter, above: 0, trims: false, ends_empty: false, quotes: Quotes::Enclosing }
    }

    /// Detects the layout from the first lines. `expected` is the delimiter of the format, and
    /// `names` are the columns that the header should contain, if any are known.
    pub(super) fn of(first: &[Line], expected: u8, names: &[String]) -> Self {
        // The names distinguish the header from any lines above it.
        let find = |needs_width: bool| {
            [expected].into_iter().chain(DELIMITERS).find_map(|delimiter| {
                let split = Split::of(first, delimiter);
                Some(split.dialect(split.above(names, needs_width)?))
            })
        };
        let named = find(true).or_else(|| find(false));
        named.unwrap_or_else(|| {
            let split = Split::best(first, expected);
            split.dialect(split.titles())
        })
    }

    /// Detects the layout of a file that has neither a header nor a title.
    pub(super) fn without_header(first: &[Line], expected: u8) -> Self {
        Split::best(first, expected).dialect(0)
    }

    /// The first of several lines above the header that have a value in every column.
    pub(super) fn first_of_rows_above(self, first: &[Line]) -> Option<u64> {
        let records = split_lines(first, self.delimiter);
        let header = records.iter().find(|record| record.line > self.above)?;
        let is_row = |record: &&Record| {
            record.len() == header.len() && record.iter().all(|field| !field.trim().is_empty())
        };
        let mut rows = records.iter().take_while(|it| it.line <= self.above).filter(is_row);
        rows.next().filter(|_| rows.next().is_some()).map(|record| record.line)
    }

    /// The number of fields that most of the first lines have.
    pub(super) fn width(self, first: &[Line]) -> usize {
        Split::of(first, self.delimiter).fields.saturating_sub(usize::from(self.ends_empty))
    }
}

impl Split {
    /// Splits the lines by the delimiter that fits them best.
    fn best(first: &[Line], expected: u8) -> Self {
        let own = Self::of(first, expected);
        let others = DELIMITERS.into_iter().filter(|other| *other != expected);
        let others = others.map(|other| Self::of(first, other));
        let others = others.filter(|other| {
            other.fields > 1 && other.count * 100 >= other.records.len() * SHARE_PERCENT
        });
        let other = others.max_by_key(|other| (other.count, other.fields));
        match other {
            Some(other) if own.fields < 2 || own.count < other.count => other,
            _ => own,
        }
    }

    fn of(first: &[Line], delimiter: u8) -> Self {
        let start = first.iter().find(|line| !line.is_blank()).map(|line| line.number);
        let records = split_lines(first, delimiter);
        let alike = |fields: usize| records.iter().filter(|record| record.len() == fields).count();
        let fields = records.iter().map(Record::len).max_by_key(|fields| (alike(*fields), *fields));
        let fields = fields.unwrap_or(0);
        Self { delimiter, start, count: alike(fields), fields, records }
    }

    /// The number of the last line above the first record with all of these names; 0 if nothing
    /// stands there. With `needs_width`, the names may differ in case only in a record that is as
    /// wide as the table.
    fn above(&self, names: &[String], needs_width: bool) -> Option<u64> {
        let is_header = |record: &&Record| {
            let is_wide = self.fields > 1
                && record.iter().filter(|field| !field.is_empty()).count() >= self.fields;
            let is_same = |one: &str, other: &str| {
                one == other
                    || (is_wide || !needs_width) && one.to_lowercase() == other.to_lowercase()
            };
            let fields = record.iter().map(|field| field.trim_matches(|c: char| " \"".contains(c)));
            let found: Vec<String> =
                fields.enumerate().map(|(position, field)| column_name(position, field)).collect();
            names.iter().all(|name| found.iter().any(|field| is_same(field, name)))
        };
        let header = self.records.iter().find(is_header).filter(|_| !names.is_empty())?;
        let is_first = self.start == Some(header.line);
        Some(if is_first { 0 } else { header.line.saturating_sub(1) })
    }

    /// The number of the last line above the table that has a title, or a note, in its first field;
    /// 0 if there is none.
    fn titles(&self) -> u64 {
        let is_title = |record: &&Record| {
            let mut rest = record.iter().skip(1);
            rest.all(|field| field.trim().is_empty())
                && record.iter().next().is_some_and(|first| !first.trim().is_empty())
        };
        // An invalid first line may be the header.
        let first = self.records.first().filter(|first| self.start == Some(first.line));
        let has_title = self.fields > 1 && first.as_ref().is_some_and(is_title);
        let titles = self.records.iter().filter(|_| has_title);
        let titles = titles.take_while(|record| is_title(record) || record.is_blank());
        titles.last().map_or(0, Record::last_line)
    }

    /// The layout of what is below a line.
    fn dialect(&self, above: u64) -> Dialect {
        let mut table = self.records.iter().filter(|record| record.line > above);
        let ends_empty = table
            .clone()
            .next()
            .is_some_and(|header| header.len() > 1 && header.iter().last() == Some(""))
            && table.clone().all(|record| {
                record.len() < self.fields || record.iter().last().is_some_and(str::is_empty)
            });
        let width = |header: &Record| header.len() - usize::from(ends_empty);
        let names = table.next().into_iter().flat_map(|header| header.iter().take(width(header)));
        let mut names = names.skip(1).peekable();
        let trims = names.peek().is_some() && names.all(|name| name.starts_with(' '));
        Dialect { above, trims, ends_empty, ..Dialect::plain(self.delimiter) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lines::Lines;

    #[test]
    fn the_layout_is_found_from_the_first_lines() {
        let plain = Dialect::plain;
        for (text, expected) in [
            ("a,b\n1,2\n", plain(b',')),
            ("a\n1\n2\n", plain(b',')),
            ("a;b\n1;2,5\n2;3,5\n", plain(b';')),
            ("a\tb\n1\t2\n", plain(b'\t')),
            ("id,text\n1,a;b\n2,c;d\n", plain(b',')),
            ("text\na;b\nc\n", plain(b',')),
            ("\"a,b\",c\n1,2\n", plain(b',')),
            ("Sales 2026\n\na,b\n1,2\n3,4\n", Dialect { above: 1, ..plain(b',') }),
            ("Sales,,\n,,\na,b,c\n1,2,3\n", Dialect { above: 2, ..plain(b',') }),
            ("Sales,,\nin EUR,,\na,b,c\n1,2,3\n", Dialect { above: 2, ..plain(b',') }),
            (",name,price\n0,Tea,2\n", plain(b',')),
            ("a, b, c\n1, 2, 3\n", Dialect { trims: true, ..plain(b',') }),
            ("a,b,\n1,2,\n", Dialect { ends_empty: true, ..plain(b',') }),
            ("a, b,\n1, 2,\n", Dialect { trims: true, ends_empty: true, ..plain(b',') }),
            ("a,b,\n1,2,\n1,2,3\n", plain(b',')),
            ("a,b\n1,2,\n3,4,\n", plain(b',')),
            ("", plain(b',')),
        ] {
            let first = Lines::of(text).peek(100, 10_000).expect("reads");
            assert_eq!(Dialect::of(&first, b',', &[]), expected, "{text:?}");
        }
    }

    #[test]
    fn the_names_that_keys_are_made_of_tell_the_header() {
        let plain = Dialect::plain;
        for (text, expected) in [
            ("id,price\n1,2\n", plain(b',')),
            ("\n\nid,price\n1,2\n", plain(b',')),
            ("Sales, first quarter\nid,price\n1,2\n", Dialect { above: 1, ..plain(b',') }),
            ("Sales, 2026\n\nid;price\n1;2,5\n", Dialect { above: 2, ..plain(b';') }),
            (",EUR\nid,price\n1,2\n", Dialect { above: 1, ..plain(b',') }),
            ("\"price\", \"id\"\n2, 1\n", Dialect { trims: true, ..plain(b',') }),
            ("\"Net\nprice\",id\n2,1\n", plain(b',')),
            ("Sales\nid;\"Net\n\nprice\"\n1;2\n", Dialect { above: 1, ..plain(b';') }),
            ("no,price\n1,2\n", plain(b',')),
        ] {
            let first = Lines::of(text).peek(100, 10_000).expect("reads");
            let names = ["id".to_owned()];
            assert_eq!(Dialect::of(&first, b',', &names), expected, "{text:?}");
        }
    }
}
