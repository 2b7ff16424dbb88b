//! Reads dates in local spellings, and the serial dates of spreadsheets.
//!
//! The order of day and month is never inferred from the values, because the same column would then
//! be read differently from one file to the next.

use std::fmt::Write;
use std::str::FromStr;

use breccia_types::{Timestamp, instant};
use jiff::SignedDuration;
use jiff::civil::{Date, Time};
use jiff::fmt::strtime;

/// The names of the months in English, German, French, Spanish, Italian, Portuguese and Dutch.
const MONTHS: [&str; 12] = [
    "january jänner janvier enero gennaio janeiro januari",
    "february février febrero febbraio fevereiro februari",
    "march märz mrz mars marzo março maart mrt",
    "aprile avril abril",
    "mayo maio maggio mei",
    "june junio juin giugno junho",
    "july julio juillet luglio julho",
    "augustus août agosto",
    "september septembre septiembre settembre setembro",
    "october oktober octobre octubre ottobre outubro",
    "november novembre noviembre novembro",
    "december dezember décembre diciembre dicembre dezembro",
];
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
/// The length of the longest text that is examined.
const DATE_BYTES_MAX: usize = 64;
/// The number of values of a new column that decide whether it holds dates.
const SAMPLE_VALUES: u32 = 1_000;

/// How dates are written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum DateFormat {
    /// Any spelling that starts with a four-digit year, or has one and names the month.
    #[default]
    Unambiguous,
    DayFirst,
    MonthFirst,
    YearFirst,
    /// The number of days since this date.
    Serial(Date),
    /// A pattern for `strptime`.
    Pattern(String),
}

/// An argument of `--date-format`.
#[derive(Debug, Clone)]
pub(super) struct DateOption {
    pub(super) column: Option<String>,
    pub(super) format: DateFormat,
}

impl FromStr for DateOption {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let named = text.rsplit_once('=');
        let format = match named.map_or(text, |(_, format)| format) {
            "dmy" => DateFormat::DayFirst,
            "mdy" => DateFormat::MonthFirst,
            "ymd" => DateFormat::YearFirst,
            "excel" => DateFormat::EXCEL,
            "excel1904" => DateFormat::Serial(Date::constant(1904, 1, 1)),
            pattern if pattern.contains('%') => DateFormat::Pattern(pattern.to_owned()),
            _ => return Err("use dmy, mdy, ymd, excel, excel1904, or a pattern such as %d%m%Y"),
        };
        Ok(Self { column: named.map(|(column, _)| column.to_owned()), format })
    }
}

impl DateFormat {
    const EXCEL: Self = Self::Serial(Date::constant(1899, 12, 30));
    /// The formats that messages suggest, with their names.
    const SUGGESTED: [(Self, &str); 3] =
        [(Self::DayFirst, "dmy"), (Self::MonthFirst, "mdy"), (Self::YearFirst, "ymd")];

    /// Converts a date, with or without a time, to its ISO form.
    pub(super) fn read(&self, text: &str) -> Option<String> {
        let text = Some(text.trim()).filter(|text| text.len() <= DATE_BYTES_MAX)?;
        let own = match self {
            Self::Serial(epoch) => serial(*epoch, text),
            Self::Pattern(pattern) => patterned(pattern, text),
            _ => None,
        };
        own.or_else(|| self.spelled(text))
    }

    /// Whether the format reads a date in ISO form as another day, as `%Y-%d-%m` does.
    pub(super) fn changes_iso_dates(&self) -> bool {
        const DAY: &str = "2001-02-03";
        let mut texts = ["", " 04:05:06"].into_iter().map(|time| [DAY, time].concat());
        texts.any(|text| self.read(&text).is_some_and(|iso| !iso.starts_with(DAY)))
    }

    fn spelled(&self, text: &str) -> Option<String> {
        let Some((before, rest)) = text.split_once(':') else {
            return Some(self.day(text)?.to_string());
        };
        let day = before.trim_end_matches(|c: char| c.is_ascii_digit());
        let hour: u8 = before.get(day.len()..)?.parse().ok()?;
        let end = rest.find(|c: char| !matches!(c, '0'..='9' | ':' | '.')).unwrap_or(rest.len());
        let (minutes, suffix) = rest.split_at(end);
        let suffix = suffix.trim().to_uppercase();
        let (hour, zone) = match suffix.as_str() {
            "AM" if hour <= 12 => (hour % 12, ""),
            "PM" if hour <= 12 => (hour % 12 + 12, ""),
            "UTC" | "GMT" => (hour, "Z"),
            offset => (hour, offset),
        };
        let iso = format!("{} {hour:02}:{minutes}{zone}", self.day(day.trim_end_matches('T'))?);
        instant::parse(&iso).map(|_| iso)
    }

    fn day(&self, text: &str) -> Option<Date> {
        let text = text.to_lowercase();
        let words = text.split(|c: char| c.is_whitespace() || "./-,年月日".contains(c));
        let is_filler = |word: &str| matches!(word, "" | "de" | "of") || is_named(WEEKDAYS, word);
        let words: Vec<_> = words.filter(|word| !is_filler(word)).collect();
        let is_year = |word: &str| word.len() == 4 && word.bytes().all(|it| it.is_ascii_digit());
        let is_name = |word: &str| word.starts_with(char::is_alphabetic);
        let (year, month, day) = match (words.as_slice(), self) {
            (&[all], _) if all.len() == 8 => (all.get(..4)?, all.get(4..6)?, all.get(6..)?),
            (&[year, month, day], _) if is_year(year) => (year, month, day),
            (&[month, day, year] | &[day, month, year], _) if is_name(month) && is_year(year) => {
                (year, month, day)
            }
            (&[day, month, year], Self::DayFirst)
            | (&[month, day, year], Self::MonthFirst)
            | (&[year, month, day], Self::YearFirst) => (year, month, day),
            _ => return None,
        };
        let year = match (year.len(), year.parse().ok()?) {
            (4, year @ 1_000..) => year,
            (2, year @ 69..) => 1900 + year,
            (2, year) => 2000 + year,
            _ => return None,
        };
        let day =
            ["st", "nd", "rd", "th"].iter().find_map(|it| day.strip_suffix(it)).unwrap_or(day);
        Date::new(year, month.parse().ok().or_else(|| month_named(month))?, day.parse().ok()?).ok()
    }
}

/// Whether a word is one of these names, or at least three letters of its start.
fn is_named(names: &str, word: &str) -> bool {
    word.chars().count() >= 3 && names.split(' ').any(|name| name.starts_with(word))
}

fn month_named(word: &str) -> Option<i8> {
    let mut months = (1..).zip(MONTHS).filter(|(_, names)| is_named(names, word));
    months.next().filter(|_| months.next().is_none()).map(|(month, _)| month)
}

fn serial(epoch: Date, text: &str) -> Option<String> {
    let days: f64 = text.replace(',', ".").parse().ok()?;
    // Excel counts a February 29 in 1900, so spreadsheets disagree about the days before it.
    let first = if epoch.year() < 1900 { 61.0 } else { 0.0 };
    let millis = (days >= first).then(|| (days * 86_400_000.0).round())?;
    let since = SignedDuration::from_millis(format!("{millis}").parse().ok()?);
    let moment = epoch.to_datetime(Time::midnight()).checked_add(since).ok()?;
    let (date, time) = (moment.date(), moment.time());
    Some(if time == Time::midnight() { date.to_string() } else { format!("{date} {time}") })
}

fn patterned(pattern: &str, text: &str) -> Option<String> {
    let parsed = strtime::parse(pattern, text).ok()?;
    if let Ok(timestamp) = parsed.to_timestamp() {
        return Some(timestamp.to_string());
    }
    // `%Y` also accepts the 26 of 31.01.26, and a named zone would be dropped.
    let date = parsed.to_date().ok().filter(|date| date.year() >= 1_000);
    let mut iso = date.filter(|_| parsed.iana_time_zone().is_none())?.to_string();
    if parsed.hour().is_some() {
        write!(iso, " {}", parsed.to_time().ok()?).ok()?;
    }
    Some(iso)
}

/// Rounds a timestamp in ISO form to microseconds, as PostgreSQL does. Returns `None` unless it has
/// more decimal places.
pub(super) fn round_to_micros(iso: &str) -> Option<String> {
    let (seconds, rest) = iso.split_once('.')?;
    let (fraction, zone) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    if fraction.len() <= 6 {
        return None;
    }
    let micros = (format!("0.{fraction}").parse::<f64>().ok()? * 1e6).round_ties_even();
    let whole = instant::parse(&[seconds, zone].concat())?.instant.as_micros();
    Some(instant::show(Timestamp::from_micros(whole + micros.to_string().parse::<i64>().ok()?)))
}

/// Names the arguments of `--date-format` that would read a text, each with its result.
pub(super) fn advice(text: &str) -> String {
    let formats = DateFormat::SUGGESTED.into_iter().chain([(DateFormat::EXCEL, "excel")]);
    let readings = formats.filter_map(|(it, name)| Some(format!("{name} for {}", it.read(text)?)));
    match readings.collect::<Vec<_>>().join(", or ") {
        none if none.is_empty() => "correct it, or describe its spelling with --date-format".into(),
        readings => format!("use --date-format {readings}"),
    }
}

/// The first values of a new column, as evidence that it holds dates that are not in ISO form.
#[derive(Debug, Clone, Default)]
pub(super) struct DateSample {
    /// The format that the user has given.
    pub(super) format: DateFormat,
    values: u32,
    /// The number of values that the given format reads, and that each suggested format reads.
    given: u32,
    suggested: [u32; 3],
    /// The first date that is not in ISO form.
    example: Option<String>,
    /// The first value that the given format does not read.
    unread: Option<String>,
    /// Whether a format was given, and a value starts with a date in any format.
    has_day: bool,
}

impl DateSample {
    pub(super) fn new(format: DateFormat) -> Self {
        Self { format, ..Self::default() }
    }

    pub(super) fn observe(&mut self, text: &str) {
        // Most columns show at once that they hold something else.
        if self.values >= if self.example.is_some() { SAMPLE_VALUES } else { SAMPLE_VALUES / 10 } {
            return;
        }
        self.values += 1;
        // A number could be anything, and 1.2.10 is more likely a version.
        let is_version = text.len() < 8 && text.contains('.');
        if is_version || text.replace(',', ".").parse::<f64>().is_ok() {
            return;
        }
        let counts = self.suggested.iter_mut().chain([&mut self.given]);
        let formats = DateFormat::SUGGESTED.map(|(format, _)| format);
        for (count, format) in counts.zip(formats.iter().chain([&self.format])) {
            if format.read(text).is_some() {
                *count += 1;
                if self.example.is_none()
                    && (instant::parse(text).is_none() || format.changes_iso_dates())
                {
                    self.example = Some(text.to_owned());
                }
            }
        }
        if self.format != DateFormat::Unambiguous {
            let start = text.split(' ').next().unwrap_or(text);
            self.has_day |= formats.iter().any(|format| format.read(start).is_some());
            if self.unread.is_none() && self.format.read(text).is_none() {
                self.unread = Some(format!("{text:.40}"));
            }
        }
    }

    /// Whether the user has given a format, and it reads most values.
    pub(super) fn has_given_format(&self) -> bool {
        self.format != DateFormat::Unambiguous && self.example.is_some() && self.is_most(self.given)
    }

    const fn is_most(&self, count: u32) -> bool {
        count * 2 > self.values
    }

    /// Returns advice if a column that is imported as text holds dates.
    /// `step` is what the user must do before importing the file again.
    pub(super) fn note(&self, column: &str, step: &str) -> Option<String> {
        self.suggestion(column, step).or_else(|| {
            let unread = self.unread.as_ref().filter(|_| self.has_day || self.example.is_some())?;
            Some(format!(
                "warning: column {column} is text, because --date-format does not read values such \
                 as {unread:?}; to skip their lines instead, {step} and import the file with \
                 --date-format {column}=FORMAT"
            ))
        })
    }

    fn suggestion(&self, column: &str, step: &str) -> Option<String> {
        let best = self.suggested.into_iter().max().filter(|best| self.is_most(*best))?;
        let example = self.example.as_ref()?;
        let formats = DateFormat::SUGGESTED.into_iter().zip(self.suggested);
        let formats = formats.filter(|(_, count)| *count == best);
        let mut names: Vec<_> = formats.map(|((_, name), _)| name).collect();
        if names.len() == self.suggested.len() && DateFormat::Unambiguous.read(example).is_some() {
            names = vec!["ymd"];
        }
        Some(format!(
            "column {column} is text, because {example:?} is not written like 2026-01-31; to read \
             its values as dates, {step} and import the file with --date-format {}",
            names.join(" or ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_read_only_if_its_spelling_or_the_option_decides_its_meaning() {
        for (option, text, iso) in [
            ("", "2026/1/31", "2026-01-31"),
            ("", "20260131", "2026-01-31"),
            ("", "2026年1月31日", "2026-01-31"),
            ("", "Saturday, January 31st, 2026", "2026-01-31"),
            ("", "1. März 2026", "2026-03-01"),
            ("", "31-OCT-2026 9:05:01.5 UTC", "2026-10-31 09:05:01.5Z"),
            ("", "1 jui 2026", ""),
            ("", "31.01.2026", ""),
            ("", "01-Feb-26", ""),
            ("", "46053", ""),
            ("dmy", "01/02/2026", "2026-02-01"),
            ("dmy", "01-Feb-69", "1969-02-01"),
            ("dmy", "30.02.2026", ""),
            ("dmy", "1.2.2026 10:30 CET", ""),
            ("mdy", "1/2/26 12:30 AM", "2026-01-02 00:30"),
            ("mdy", "1/2/2026 1:30:15 pm", "2026-01-02 13:30:15"),
            ("mdy", "31/01/2026", ""),
            ("excel", "46053", "2026-01-31"),
            ("excel", "46053,3333333333", "2026-01-31 08:00:00"),
            ("excel", "60", ""),
            ("excel", "1e300", ""),
            ("excel1904", "44591", "2026-01-31"),
            ("%d%m%Y", "31012026", "2026-01-31"),
            ("%d.%m.%Y", "31.01.26", ""),
            ("%s", "86400", "1970-01-02T00:00:00Z"),
        ] {
            let format = option.parse::<DateOption>().map(|it| it.format).unwrap_or_default();
            assert_eq!(format.read(text).unwrap_or_default(), iso, "{option} {text}");
        }
    }
}
