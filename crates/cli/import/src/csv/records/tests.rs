//! Tests how lines are split into records.

use super::*;

/// The header and the records of a CSV text.
pub(crate) fn records_of(text: &str) -> (Vec<String>, Vec<Record>) {
    let (names, mut records) =
        Records::open(Lines::of(text), Dialect::plain(b',')).expect("a header");
    let next = || records.next().expect("reads").map(|(_, record)| record.expect("a record"));
    (names, std::iter::from_fn(next).collect())
}

impl Records {
    /// Records without a header.
    fn new(lines: Lines, dialect: Dialect) -> Self {
        Self::with_limit(lines, dialect, RECORD_LINES_MAX)
    }
}

fn read(text: &'static str, fields: Option<usize>) -> Vec<Result<Vec<String>, (u64, String)>> {
    let mut records = Records::new(Lines::of(text), Dialect::plain(b','));
    records.width = fields;
    let mut all = Vec::new();
    while let Some((line, next)) = records.next().expect("reads") {
        all.push(match next {
            Ok(record) => Ok(record.iter().map(str::to_owned).collect()),
            Err(reason) => Err((line, reason)),
        });
    }
    all
}

fn good(fields: &[&str]) -> Result<Vec<String>, (u64, String)> {
    Ok(fields.iter().map(|field| (*field).to_owned()).collect())
}

#[test]
fn the_shortcut_for_unquoted_lines_agrees_with_the_parser() {
    const BYTES: &[u8] = b"a, \"\r\n\xc3";
    let mut text = b"x,y\n".to_vec();
    for number in 0..BYTES.len().pow(4) {
        text.extend((0..4).map(|place| BYTES[number / BYTES.len().pow(place) % BYTES.len()]));
        text.push(b'\n');
    }
    let open = || {
        let lines = Lines::new(Box::new(std::io::Cursor::new(text.clone())));
        Records::open(lines, Dialect::plain(b',')).expect("a header").1
    };
    let show = |it: &Record| format!("{:?} {}", Vec::from_iter(it.fields()), it.is_blank());
    let mut quick = open();
    let mut general = open();
    while let Some((line, expected)) = general.parse_next().expect("reads") {
        let (number, record) = quick.next().expect("reads").expect("a record");
        assert_eq!((number, record.as_ref().map(show)), (line, expected.as_ref().map(show)));
        quick.recycle(record.unwrap_or_default());
    }
    assert!(quick.next().expect("reads").is_none());
}

#[test]
fn fields_are_split_with_and_without_quotes() {
    let all = read("a,b,c\r\n\n\"x,y\",\"he said \"\"no\"\"\",\n,,\n5\" pipe,b,\"\"\n", Some(3));
    assert_eq!(
        all,
        [
            good(&["a", "b", "c"]),
            good(&["x,y", "he said \"no\"", ""]),
            good(&["", "", ""]),
            good(&["5\" pipe", "b", ""]),
        ]
    );
}

#[test]
fn a_line_break_in_quotes_belongs_to_the_field() {
    assert_eq!(read("\"a\nb\",c\nd,e", Some(2)), [good(&["a\nb", "c"]), good(&["d", "e"])]);
    assert_eq!(read("\"a\r\n\n\",c\r\n", Some(2)), [good(&["a\r\n\n", "c"])]);
}

#[test]
fn a_record_tells_which_fields_were_in_quotes() {
    let lines = Lines::of("a,\"b\",\"\",,\"c\nd\"\n");
    let mut records = Records::new(lines, Dialect::plain(b','));
    let record = records.next().expect("reads").expect("a line").1.expect("a record");
    let quoted: Vec<bool> = record.fields().map(|field| field.quoted).collect();
    assert_eq!(quoted, [false, true, true, false, true]);
}

#[test]
fn a_quote_that_is_never_closed_costs_one_line() {
    let all = read("a,b\n\"oops,2\n3,4\n5,6\n", Some(2));
    assert_eq!(all.len(), 4);
    assert_eq!(all[1].as_ref().expect_err("open").0, 2);
    assert_eq!(all[3], good(&["5", "6"]));
}

#[test]
fn a_stray_quote_that_meets_another_costs_its_own_lines_only() {
    let all = read("\"oops,2\n3,4\n5,\"six\"\n7,8\n", Some(2));
    assert_eq!(all[0].as_ref().expect_err("stray").0, 1);
    assert_eq!(all[1..], [good(&["3", "4"]), good(&["5", "six"]), good(&["7", "8"])]);
}

#[test]
fn another_number_of_fields_is_a_bad_line_with_its_number() {
    let all = read("1,2\n3\n4,5,6\n7,8\n", Some(2));
    let bad: Vec<u64> = all.iter().filter_map(|r| r.as_ref().err().map(|e| e.0)).collect();
    assert_eq!(bad, [2, 3]);
}

#[test]
fn spaces_around_fields_and_a_delimiter_at_the_end_do_not_count() {
    let text = "a, b\n1, \"x y\" \n 2 , z ,\n\"3\" ,\"\",\n4,5,6\n";
    let dialect = Dialect { trims: true, ..Dialect::plain(b',') };
    let mut records = Records::new(Lines::of(text), dialect);
    records.width = Some(2);
    let mut next = || {
        let record = records.next().expect("reads").expect("a line").1.ok()?;
        Some(record.iter().map(str::to_owned).collect::<Vec<_>>())
    };
    for expected in [["a", "b"], ["1", "x y"], ["2", "z"], ["3", ""]] {
        assert_eq!(next().expect("a record"), expected);
    }
    assert_eq!(next(), None, "it has a third field");
}

#[test]
fn bytes_that_are_not_utf8_are_a_bad_line() {
    let lines = Lines::new(Box::new(&b"a,\xff\nb,c\n"[..]));
    let mut records = Records::new(lines, Dialect::plain(b','));
    assert!(records.next().expect("reads").expect("a line").1.is_err());
    assert!(records.next().expect("reads").expect("a line").1.is_ok());
}
