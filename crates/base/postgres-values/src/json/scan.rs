//! Reads JSON text that is known to be valid.

use std::borrow::Cow;

use crate::{Error, Result, SqlState};

/// One value, without surrounding white space.
#[derive(Clone, Copy)]
pub(super) struct Json<'a> {
    pub(super) text: &'a str,
}

/// The kinds of values, in the order of `jsonb`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Null = 1,
    String,
    Number,
    Boolean,
    Array,
    Object,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::String => "string",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::Array => "array",
            Self::Object => "object",
        }
    }
}

/// A member of an object.
pub(super) struct Member<'a> {
    pub(super) key: Json<'a>,
    pub(super) value: Json<'a>,
}

impl<'a> Json<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text: text.trim_ascii() }
    }

    pub(super) fn kind(self) -> Kind {
        match self.text.as_bytes() {
            [b'{', ..] => Kind::Object,
            [b'[', ..] => Kind::Array,
            [b'"', ..] => Kind::String,
            [b't' | b'f', ..] => Kind::Boolean,
            [b'n', ..] => Kind::Null,
            _ => Kind::Number,
        }
    }

    pub(super) fn is_scalar(self) -> bool {
        !matches!(self.kind(), Kind::Array | Kind::Object)
    }

    pub(super) fn require(self, kind: Kind) -> Result<Self> {
        if self.kind() != kind {
            return Err(Error::invalid_parameter(format!(
                "expected a JSON {}, not a JSON {}",
                kind.name(),
                self.kind().name()
            )));
        }
        Ok(self)
    }

    /// Returns the text between the brackets or quotes.
    pub(super) fn inner(self) -> &'a str {
        self.text.get(1..self.text.len().saturating_sub(1)).unwrap_or_default()
    }

    /// Returns the content of a string.
    pub(super) fn string(self) -> Result<Cow<'a, str>> {
        if !self.text.contains('\\') {
            return Ok(self.inner().into());
        }
        let content: String = serde_json::from_str(self.text).map_err(super::syntax_error)?;
        if content.contains('\0') {
            return Err(Error::new(
                SqlState::UNTRANSLATABLE_CHARACTER,
                r"\u0000 cannot be converted to text",
            ));
        }
        Ok(content.into())
    }

    /// Returns the elements of an array. Like `jsonb`, it treats any other value as one element.
    pub(super) fn elements(self) -> impl Iterator<Item = Self> {
        let mut scanner =
            Scanner::new(if self.kind() == Kind::Array { self.inner() } else { self.text });
        std::iter::from_fn(move || scanner.value())
    }

    /// Returns the members of an object. Other values have none.
    pub(super) fn members(self) -> impl Iterator<Item = Member<'a>> {
        let mut scanner = Scanner::new(if self.kind() == Kind::Object { self.inner() } else { "" });
        std::iter::from_fn(move || Some(Member { key: scanner.value()?, value: scanner.value()? }))
    }

    /// Returns the value of the last member with this key.
    pub(super) fn field(self, key: &str) -> Result<Option<Self>> {
        let mut found = None;
        for member in self.members() {
            if member.key.string()? == key {
                found = Some(member.value);
            }
        }
        Ok(found)
    }

    /// Resolves an index, which counts from the end if negative. `None` lies before the start.
    pub(super) fn position(self, index: i64) -> Option<usize> {
        let distance = usize::try_from(index.unsigned_abs()).ok()?;
        if index < 0 { self.elements().count().checked_sub(distance) } else { Some(distance) }
    }

    pub(super) fn element(self, index: i64) -> Option<Self> {
        self.elements().nth(self.position(index)?)
    }
}

/// Splits text into scalars and brackets, and skips commas and colons.
#[derive(Clone, Copy)]
pub(super) struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text }
    }

    pub(super) fn is_after_key(self) -> bool {
        self.rest.trim_ascii_start().starts_with(':')
    }

    pub(super) fn peek(mut self) -> Option<&'a str> {
        self.token()
    }

    pub(super) fn token(&mut self) -> Option<&'a str> {
        self.skip_separators();
        let (first, mut rest) = self.rest.as_bytes().split_first()?;
        match first {
            b'{' | b'}' | b'[' | b']' => {}
            b'"' => {
                while let [byte @ b'\\', _, after @ ..] | [byte, after @ ..] = rest {
                    rest = after;
                    if *byte == b'"' {
                        break;
                    }
                }
            }
            _ => {
                while let [b'0'..=b'9' | b'a'..=b'z' | b'E' | b'.' | b'+' | b'-', after @ ..] = rest
                {
                    rest = after;
                }
            }
        }
        let (token, rest) = self.rest.split_at_checked(self.rest.len() - rest.len())?;
        self.rest = rest;
        Some(token)
    }

    fn value(&mut self) -> Option<Json<'a>> {
        self.skip_separators();
        let start = self.rest;
        let mut depth = 0_usize;
        loop {
            match self.token()?.as_bytes() {
                [b'{' | b'['] => depth += 1,
                [b'}' | b']'] => depth = depth.checked_sub(1)?,
                _ => {}
            }
            if depth == 0 {
                return Some(Json { text: start.get(..start.len() - self.rest.len())? });
            }
        }
    }

    fn skip_separators(&mut self) {
        self.rest = self.rest.trim_start_matches(|next| matches!(next, '\0'..=' ' | ',' | ':'));
    }
}
