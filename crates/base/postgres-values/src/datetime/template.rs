//! The templates of `to_char`, `to_date` and `to_timestamp`.

use super::calendar::{MONTHS, WEEKDAYS, abbreviated};
use super::scanner::Scanner;
use crate::{Error, Result, SqlState};

const TEMPLATE_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Copy)]
pub(super) enum Item {
    Field(Field),
    Literal(char),
    Quoted(char),
}

/// A pattern with its modifiers.
#[derive(Clone, Copy)]
pub(super) struct Field {
    pub kind: Kind,
    /// The pattern as the template spells it, which decides the case of a name.
    pub spelling: &'static str,
    /// The digits of a number, or the letters to which a name is cut or padded.
    pub width: usize,
    /// False after `FM`.
    pub is_padded: bool,
    /// The suffix `TH` or `th`.
    pub ordinal: Option<&'static str>,
}

/// The meaning of a pattern. The numbers come before [`Kind::MonthName`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Year,
    IsoYear,
    Century,
    Quarter,
    Month,
    Week,
    IsoWeek,
    WeekOfMonth,
    Day,
    DayOfYear,
    IsoDayOfYear,
    Weekday,
    IsoWeekday,
    Julian,
    Hour12,
    Hour24,
    Minute,
    Second,
    SecondOfDay,
    Fraction,
    OffsetMinute,
    MonthName,
    DayName,
    Meridiem,
    Era,
    ZoneName,
    Offset,
    OffsetHour,
    Unsupported,
}

/// Each pattern's spellings, meaning and width. A pattern precedes those that are its prefixes.
const PATTERNS: &[(&[&str], Kind, usize)] = &[
    (&["Y,YYY", "y,yyy", "RM", "rm", "FX", "fx"], Kind::Unsupported, 0),
    (&["YYYY", "yyyy"], Kind::Year, 4),
    (&["MM", "mm"], Kind::Month, 2),
    (&["DDD", "ddd"], Kind::DayOfYear, 3),
    (&["DD", "dd"], Kind::Day, 2),
    (&["HH24", "hh24"], Kind::Hour24, 2),
    (&["HH12", "hh12", "HH", "hh"], Kind::Hour12, 2),
    (&["MI", "mi"], Kind::Minute, 2),
    (&["SSSSS", "sssss", "SSSS", "ssss"], Kind::SecondOfDay, 0),
    (&["SS", "ss"], Kind::Second, 2),
    (&["FF1", "ff1"], Kind::Fraction, 1),
    (&["FF2", "ff2"], Kind::Fraction, 2),
    (&["FF3", "ff3", "MS", "ms"], Kind::Fraction, 3),
    (&["FF4", "ff4"], Kind::Fraction, 4),
    (&["FF5", "ff5"], Kind::Fraction, 5),
    (&["FF6", "ff6", "US", "us"], Kind::Fraction, 6),
    (&["YYY", "yyy"], Kind::Year, 3),
    (&["YY", "yy"], Kind::Year, 2),
    (&["Y", "y"], Kind::Year, 1),
    (&["MONTH", "Month", "month"], Kind::MonthName, 9),
    (&["MON", "Mon", "mon"], Kind::MonthName, 3),
    (&["DAY", "Day", "day"], Kind::DayName, 9),
    (&["DY", "Dy", "dy"], Kind::DayName, 3),
    (&["D", "d"], Kind::Weekday, 1),
    (&["IDDD", "iddd"], Kind::IsoDayOfYear, 3),
    (&["ID", "id"], Kind::IsoWeekday, 1),
    (&["IW", "iw"], Kind::IsoWeek, 2),
    (&["IYYY", "iyyy"], Kind::IsoYear, 4),
    (&["IYY", "iyy"], Kind::IsoYear, 3),
    (&["IY", "iy"], Kind::IsoYear, 2),
    (&["I", "i"], Kind::IsoYear, 1),
    (&["WW", "ww"], Kind::Week, 2),
    (&["W", "w"], Kind::WeekOfMonth, 1),
    (&["Q", "q"], Kind::Quarter, 1),
    (&["CC", "cc"], Kind::Century, 2),
    (&["J", "j"], Kind::Julian, 0),
    (&["AM", "am", "PM", "pm", "A.M.", "a.m.", "P.M.", "p.m."], Kind::Meridiem, 0),
    (&["AD", "ad", "BC", "bc", "A.D.", "a.d.", "B.C.", "b.c."], Kind::Era, 0),
    (&["TZH", "tzh"], Kind::OffsetHour, 2),
    (&["TZM", "tzm"], Kind::OffsetMinute, 2),
    (&["TZ", "tz"], Kind::ZoneName, 0),
    (&["OF", "of"], Kind::Offset, 2),
];

impl Field {
    /// The words among which a pattern that is not a number chooses.
    pub(super) fn words(self) -> impl Iterator<Item = &'static str> {
        let words = match (self.kind, self.spelling.contains('.')) {
            (Kind::MonthName, _) => MONTHS,
            (Kind::DayName, _) => WEEKDAYS,
            (Kind::Meridiem, false) => &["AM", "PM"],
            (Kind::Meridiem, true) => &["A.M.", "P.M."],
            (_, false) => &["AD", "BC"],
            (_, true) => &["A.D.", "B.C."],
        };
        words.iter().map(move |word| if self.width == 3 { abbreviated(word) } else { word })
    }
}

pub(super) fn parse(template: &str) -> Result<Vec<Item>> {
    let mut scanner = scan(template)?;
    let mut items = Vec::new();
    while !scanner.is_done() {
        let prefix = eat_any(&mut scanner, &["FM", "fm", "TM", "tm"]);
        if let Some(field) = read_field(&mut scanner, prefix) {
            items.push(Item::Field(field));
        } else {
            let item = if scanner.peek() == Some('"') { Item::Quoted } else { Item::Literal };
            read_literal(&mut scanner, &mut |letter| items.push(item(letter)));
        }
    }
    Ok(items)
}

fn read_field(scanner: &mut Scanner<'_>, prefix: Option<&str>) -> Option<Field> {
    scanner.peek().filter(char::is_ascii_alphabetic)?;
    PATTERNS.iter().find_map(|&(spellings, kind, width)| {
        let spelling = eat_any(scanner, spellings)?;
        let ordinal = eat_any(scanner, &["TH", "th", "SP"]).filter(|suffix| *suffix != "SP");
        let is_padded = match prefix {
            Some("FM" | "fm") => false,
            Some(_) => !matches!(kind, Kind::MonthName | Kind::DayName),
            None => true,
        };
        Some(Field { kind, spelling, width, is_padded, ordinal })
    })
}

/// Starts to read a template, whose length is limited.
pub(super) fn scan(template: &str) -> Result<Scanner<'_>> {
    if template.len() > TEMPLATE_BYTES_MAX {
        let message = format!("a template exceeds the limit of {TEMPLATE_BYTES_MAX} bytes");
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
    }
    Ok(Scanner::new(template))
}

pub(super) fn eat_any(
    scanner: &mut Scanner<'_>,
    spellings: &[&'static str],
) -> Option<&'static str> {
    spellings.iter().copied().find(|spelling| scanner.eat(spelling))
}

/// Reads one character, or a string in double quotes.
pub(super) fn read_literal(scanner: &mut Scanner<'_>, emit: &mut dyn FnMut(char)) {
    match scanner.character() {
        Some('"') => {
            while let Some(letter) = scanner.character().filter(|letter| *letter != '"') {
                emit(if letter == '\\' { scanner.character().unwrap_or(letter) } else { letter });
            }
        }
        Some('\\') if scanner.eat("\"") => emit('"'),
        Some(letter) => emit(letter),
        None => {}
    }
}

pub(super) fn unsupported(pattern: &str) -> Error {
    Error::unsupported(format!("this use of the template pattern \"{pattern}\""))
}
