//! The keywords of SQL, and the quoting of identifiers.

use std::borrow::Cow;
use std::sync::LazyLock;

use super::{BOOL, TEXT};
use crate::arrays::record;
use crate::{Pattern, Routine, Type, Value};

/// The sorted result of PostgreSQL 18's `pg_get_keywords()`. A category other than `U` follows a
/// colon, and `!` marks a word that cannot be a label without `as`.
const WORDS: &str = include_str!("keywords.txt");

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("quote_ident", &[TEXT], TEXT, |call| {
        let quoted = quote_identifier(call.text(0)?);
        crate::limits::check_size(quoted.len())?;
        Ok(quoted.as_ref().into())
    }),
    Routine::set("pg_get_keywords", &[], Pattern::RECORD, |_| {
        Ok(Box::new(keywords().iter().map(|keyword| Ok(keyword.to_record()))))
    })
    .with_fields(&[
        ("word", TEXT),
        ("catcode", Pattern::CHAR),
        ("barelabel", BOOL),
        ("catdesc", TEXT),
        ("baredesc", TEXT),
    ]),
];

/// A keyword of PostgreSQL's grammar.
#[derive(Clone, Copy, Debug)]
pub struct Keyword {
    /// The word, in lower case.
    pub word: &'static str,
    /// `U` if unreserved, `C` if it may name a column, `T` if it may name a type or a function, and
    /// `R` if reserved.
    pub category: char,
    /// Whether the word may label a result column without `as`.
    pub is_bare_label: bool,
}

impl Keyword {
    fn parse(entry: &'static str) -> Self {
        let plain = entry.trim_end_matches('!');
        let (word, category) = plain.split_once(':').unwrap_or((plain, ""));
        Self { word, category: category.parse().unwrap_or('U'), is_bare_label: plain == entry }
    }

    fn to_record(self) -> Value {
        let category = match self.category {
            'U' => "unreserved",
            'C' => "unreserved (cannot be function or type name)",
            'T' => "reserved (can be function or type name)",
            _ => "reserved",
        };
        let label = if self.is_bare_label { "can be bare label" } else { "requires AS" };
        record(&[
            ("word", Type::TEXT, self.word.into()),
            ("catcode", Type::CHAR, self.category.to_string().into()),
            ("barelabel", Type::BOOL, self.is_bare_label.into()),
            ("catdesc", Type::TEXT, category.into()),
            ("baredesc", Type::TEXT, label.into()),
        ])
    }
}

/// Returns all keywords in alphabetical order.
pub fn keywords() -> &'static [Keyword] {
    static KEYWORDS: LazyLock<Vec<Keyword>> =
        LazyLock::new(|| WORDS.split_ascii_whitespace().map(Keyword::parse).collect());
    &KEYWORDS
}

/// Encloses a name in double quotes if SQL requires them.
pub fn quote_identifier(name: &str) -> Cow<'_, str> {
    let position = keywords().binary_search_by_key(&name, |keyword| keyword.word);
    let keyword = position.ok().and_then(|position| keywords().get(position));
    let is_plain = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && keyword.is_none_or(|keyword| keyword.category == 'U');
    if is_plain { name.into() } else { format!("\"{}\"", name.replace('"', "\"\"")).into() }
}
