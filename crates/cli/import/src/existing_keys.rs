//! Gives a row the key of the stored row whose key has the same values in another spelling.
//!
//! One format writes `1.0` or `2026-01-01T09:30:00` where another writes `1` or `2026-01-01
//! 09:30:00`. Keys are not normalized, because clients read rows by the keys that their files have.
//! Instead, a sample of the table shows which spellings it uses, and only those are looked up.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use breccia_client::{Column, ColumnType, Error, Row};
use breccia_command::payload;
use breccia_transfer::exported::parquet::text_of;
use bytes::Bytes;
use serde_json::Number;

use super::key_columns::differing;
use super::keys::Keys;
use super::object::RawObject;
use super::reading::Batch;
use super::stored::StoredRows;

/// The number of combinations of styles that are compared with the sample.
const SPELLINGS_MAX: usize = 4_096;
/// The most decimal places to which a number is padded.
const PLACES_MAX: usize = 6;
const MIDNIGHT: &str = "00:00:00";

/// Finds the stored rows that the rows of an import stand for.
pub(super) struct ExistingKeys {
    keys: Keys,
    /// The spellings that the table uses, each with the style of every column of the key.
    spellings: Vec<Vec<(String, Style)>>,
    /// Whether the spelling of a key depends on the digits of a number.
    has_fractions: bool,
    /// A column of the key that an import has only taken for numbers with fractions.
    guessed: Option<String>,
}

/// A way to write the values of one column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Verbatim,
    /// A number with at least this many decimal places.
    Places(usize),
    /// A JSON number as the nearest float is printed, which stored keys can have.
    Float,
    Time {
        separator: char,
        omits_midnight: bool,
        utc: &'static str,
    },
}

impl ExistingKeys {
    /// Returns `None` if the keys of an import cannot differ from those of these stored rows.
    pub(super) fn of(
        keys: Keys,
        columns: &[Column],
        fixed: &HashSet<String>,
        sample: &[Row],
    ) -> Option<Self> {
        let names: Vec<_> = columns.iter().map(|column| column.name.clone()).collect();
        let keys = Keys::require(Some(keys), &names).ok()?;
        let mut spellings = vec![Vec::new()];
        let mut has_fractions = false;
        let mut has_times = false;
        let mut guessed = None;
        for column in columns.iter().filter(|column| keys.contains(&column.name)) {
            if matches!(
                column.column_type,
                ColumnType::Float | ColumnType::Decimal(_) | ColumnType::Json
            ) {
                has_fractions = true;
                guessed = (!fixed.contains(&column.name)).then(|| column.name.clone()).or(guessed);
            }
            has_times |= column.column_type == ColumnType::Timestamp;
            let extended = Style::all(column.column_type).into_iter().flat_map(|style| {
                let own = [(column.name.clone(), style)];
                spellings.iter().map(move |others| [others.as_slice(), &own].concat())
            });
            spellings = extended.take(SPELLINGS_MAX).collect();
        }
        let sample: Vec<_> = sample.iter().map(|row| (row, RawObject::of(&row.value))).collect();
        let mut unexplained: Vec<_> = sample.iter().collect();
        let explains = |spelling: &[(String, Style)], (row, members): &(&Row, RawObject<'_>)| {
            spell(&keys, spelling, members).is_some_and(|key| key == row.key)
        };
        // An import already has the first spelling, if it converts all columns of the key.
        if !has_fractions && !has_times {
            let plain = spellings.first()?;
            unexplained.retain(|row| !explains(plain, row));
        }
        spellings.retain(|spelling| unexplained.iter().any(|row| explains(spelling, row)));
        (!spellings.is_empty()).then_some(Self { keys, spellings, has_fractions, guessed })
    }

    /// Changes the key of each row that the table has only under another spelling.
    pub(super) async fn adopt(&self, batch: &mut Batch, stored: &StoredRows) -> Result<(), Error> {
        let mut doubtful = Vec::new();
        // Most files have the spelling of the table, which one row of each shape shows.
        let mut settled = HashSet::new();
        for (_, line) in batch {
            let Ok(row) = &*line else { continue };
            let shape = (!self.has_fractions).then(|| shape_of(&row.key));
            if shape.is_some_and(|shape| settled.contains(&shape)) {
                continue;
            }
            let others = self.other_keys(&row.key, row.content.bytes());
            if others.is_empty() {
                settled.extend(shape);
            } else {
                let own = row.key.clone();
                doubtful.push((line, own, others));
            }
        }
        let all = doubtful.iter().flat_map(|(_, own, others)| others.iter().chain([own]));
        let all: Vec<_> = all.filter(|key| stored.may_read(key)).cloned().collect();
        let mut present = HashMap::<&Bytes, Row>::new();
        stored.visit(&all, |at, row| present.extend(all.get(at).map(|key| (key, row)))).await?;
        for (line, own, others) in doubtful {
            let Ok(row) = line else { continue };
            if present.contains_key(&own) {
                continue;
            }
            let mut found = others.iter().filter_map(|key| Some((key, present.get(key)?)));
            match found.find_map(|(key, old)| self.matching(&own, row.content.bytes(), key, old)) {
                Some(Ok(key)) => row.key = key,
                Some(Err(reason)) => *line = Err(reason),
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the key of a stored row if a new row stands for it, or the reason to doubt that.
    fn matching(
        &self,
        own: &[u8],
        value: &[u8],
        key: &Bytes,
        old: &Row,
    ) -> Option<Result<Bytes, String>> {
        let new = RawObject::of(value);
        let stored = RawObject::of(&old.value);
        if differing(self.keys.columns(), &new, &stored).is_some() {
            return None;
        }
        let is_spelled_alike = self
            .keys
            .columns()
            .all(|name| new.get(name).map(|it| it.get()) == stored.get(name).map(|it| it.get()));
        let doubt = self.ambiguity(own, key).filter(|_| !is_spelled_alike);
        Some(doubt.map_or_else(|| Ok(key.clone()), Err))
    }

    /// Returns the reason to reject a key like `1.10`, which may be a version and not `1.1`.
    fn ambiguity(&self, own: &[u8], stored: &[u8]) -> Option<String> {
        let column = self.guessed.as_ref().filter(|_| !fractions(own).eq(fractions(stored)))?;
        Some(format!(
            "the key {} may or may not stand for the row {}; with `breccia table alter`, declare \
             column {column} as float or decimal to replace that row, or as text to keep both",
            payload::show(own),
            payload::show(stored)
        ))
    }

    fn other_keys(&self, own: &Bytes, value: &[u8]) -> Vec<Bytes> {
        let members = RawObject::of(value);
        let mut others = Vec::new();
        for key in self.spellings.iter().filter_map(|it| spell(&self.keys, it, &members)) {
            if key != own && !others.contains(&key) {
                others.push(key);
            }
        }
        others
    }
}

/// Returns the digits after each period of a key, unless they are all zeros.
fn fractions(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let parts = key.split(|byte| *byte == b'.').skip(1);
    let digits = parts.filter_map(|part| part.split(|byte| !byte.is_ascii_digit()).next());
    digits.filter(|digits| digits.iter().any(|digit| *digit != b'0'))
}

/// Returns a digest of the characters that follow the digits of a key, and whether it has midnight.
fn shape_of(key: &[u8]) -> (u64, bool) {
    let pairs = key.iter().zip(key.iter().skip(1));
    let marks = pairs.filter(|(first, next)| first.is_ascii_digit() && !next.is_ascii_digit());
    let digest = marks.fold(0_u64, |digest, (_, mark)| digest.wrapping_mul(257) ^ u64::from(*mark));
    (digest, key.windows(MIDNIGHT.len()).any(|part| part == MIDNIGHT.as_bytes()))
}

fn spell(keys: &Keys, spelling: &[(String, Style)], members: &RawObject<'_>) -> Option<Bytes> {
    let field = |name: &str| {
        let (_, style) = spelling.iter().find(|(own, _)| own == name)?;
        let json = members.get(name)?.get();
        let text = text_of(json.as_bytes())?;
        // A string never passes through a float.
        Some(
            style.apply(if *style == Style::Float { json } else { &text }).map_or(text, Cow::Owned),
        )
    };
    let mut key = String::new();
    keys.write(&mut key, 0, field).ok().map(|_| key.into())
}

impl Style {
    /// Returns the styles of a type. The first is the one into which an import converts integers
    /// and dates.
    fn all(column_type: ColumnType) -> Vec<Self> {
        let mut styles = vec![Self::Verbatim];
        match column_type {
            ColumnType::Integer => return vec![Self::Places(0), Self::Places(1)],
            ColumnType::Float | ColumnType::Decimal(_) => {
                styles.extend((0..=PLACES_MAX).map(Self::Places));
                styles.push(Self::Float);
            }
            ColumnType::Json => styles.push(Self::Float),
            ColumnType::Date | ColumnType::Timestamp => {
                for separator in ['T', ' '] {
                    let forms = [(false, "Z"), (false, "+00:00"), (false, "+00"), (true, "Z")];
                    let style =
                        |(omits_midnight, utc)| Self::Time { separator, omits_midnight, utc };
                    styles.extend(forms.map(style));
                }
            }
            ColumnType::Boolean | ColumnType::Text => {}
        }
        styles
    }

    /// Returns `None` if the text stays as it is.
    fn apply(self, text: &str) -> Option<String> {
        match self {
            Self::Verbatim => None,
            Self::Float if !text.contains(['.', 'e', 'E']) => None,
            Self::Float => text.parse::<Number>().ok().map(|number| number.to_string()),
            Self::Places(places) => {
                let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
                let is_plain = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'.'));
                let fraction = fraction.trim_end_matches('0');
                let point = if places == 0 && fraction.is_empty() { "" } else { "." };
                is_plain.then(|| format!("{whole}{point}{fraction:0<places$}"))
            }
            Self::Time { separator, omits_midnight, utc } => {
                let (day, rest) = text.split_at_checked(10)?;
                let time = rest.get(1..).unwrap_or(MIDNIGHT);
                let in_utc = ["Z", "+00:00", "+00"].iter().find_map(|it| time.strip_suffix(it));
                Some(match in_utc {
                    Some(time) => format!("{day}{separator}{time}{utc}"),
                    None if omits_midnight && time == MIDNIGHT => day.to_owned(),
                    None => format!("{day}{separator}{time}"),
                })
            }
        }
    }
}
