//! Reads JSON in place and in one pass, without building a document or copying values that are not
//! needed. A query reads a few members from each of millions of rows, and parsing dominates its
//! cost; `serde_json`, `sonic-rs` and `jiter` take about twice as long. Code that runs once per
//! member is always inlined, because it is otherwise 50% slower.
//!
//! Text that is not valid JSON according to RFC 8259 is rejected wherever the error is, even
//! outside the requested members. So is text that is not UTF-8 or is nested more than 128 levels
//! deep.

mod search;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::Range;

use serde::de::DeserializeOwned;

pub use self::search::{find, member};
use crate::DecimalType;
use crate::decimal::DecimalError;

/// The maximum nesting depth of arrays and objects, which is the same as in `serde_json`.
const DEPTH_MAX: usize = 128;

/// The maximum number of object members that a [`Layout`] remembers.
const MEMBERS_LEARNT_MAX: usize = 256;

/// The text is not valid JSON, or is nested too deeply. [`explain`] finds the position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed;

/// Explains why and where a rejected text is not a valid `T`, by parsing it again with
/// `serde_json`.
#[must_use]
pub fn explain<T: DeserializeOwned>(json: &[u8]) -> String {
    match serde_json::from_slice::<T>(json) {
        Ok(_) => "it cannot be parsed".to_owned(),
        Err(error) => error.to_string(),
    }
}

/// Converts a number such as `5`, `5.0` or `1e3` to an integer, without rounding it.
///
/// # Errors
/// A description of what the text is instead.
pub fn whole_number(text: &str) -> Result<i64, &'static str> {
    const TOO_LARGE: &str = "outside the range of a 64-bit integer";
    match DecimalType::new(19, 0).ok_or(TOO_LARGE)?.parse(text) {
        Ok(number) => number.try_into().or(Err(TOO_LARGE)),
        Err(DecimalError::Inexact) => Err("a number with a fraction"),
        Err(DecimalError::Overflow) => Err(TOO_LARGE),
        Err(DecimalError::NotANumber) => Err("not a valid number"),
    }
}

/// A position in a JSON text. Each method reads the next item, and fails if it is of another kind.
#[derive(Debug, Clone)]
pub struct Scanner<'j> {
    /// UTF-8 throughout.
    json: &'j [u8],
    at: usize,
    depth: usize,
}

/// A value that has been read.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value<'j> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean(bool),
    /// A number.
    Number(Number<'j>),
    /// A string.
    Text(Text<'j>),
    /// An array, whose contents were skipped.
    Array,
    /// An object, whose contents were skipped.
    Object,
}

/// A number, as it is written.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Number<'j> {
    text: &'j [u8],
    form: Form,
}

/// How a number is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Integer,
    Fraction,
    Exponent,
}

/// A string, as it is written, without its quotes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Text<'j> {
    text: &'j [u8],
    is_escaped: bool,
}

/// A cache of the text that preceded each value in earlier objects, such as `,"name":`, and of the
/// caller's lookup result for that name. The next object usually has the same text in the same
/// place, which a single comparison detects.
#[derive(Debug, Clone)]
pub struct Layout<T> {
    members: Vec<(Lead, T)>,
}

/// The text that precedes a value.
#[derive(Debug, Clone, Default)]
struct Lead {
    bytes: usize,
    /// Up to the first sixteen bytes; `mask` selects the bits that are in use.
    first: u128,
    mask: u128,
    others: Box<[u8]>,
}

/// The remaining values of an array, or the remaining members of an object.
#[derive(Debug)]
pub struct Rest {
    close: u8,
    state: State,
}

#[derive(Debug, PartialEq)]
enum State {
    First,
    Later,
    Closed,
}

impl<'j> Scanner<'j> {
    /// Begins to read a text.
    ///
    /// # Errors
    /// [`Malformed`] if the text is not UTF-8.
    #[inline]
    pub fn new(json: &'j [u8]) -> Result<Self, Malformed> {
        if !is_long_ascii(json) {
            std::str::from_utf8(json).map_err(|_| Malformed)?;
        }
        Ok(Self { json, at: 0, depth: 0 })
    }

    /// Begins to read a text that is known to be UTF-8.
    #[inline]
    #[must_use]
    pub const fn of_text(json: &'j str) -> Self {
        Self { json: json.as_bytes(), at: 0, depth: 0 }
    }

    /// Checks that the text ends after its top-level value.
    ///
    /// # Errors
    /// [`Malformed`] if anything other than whitespace follows.
    #[inline]
    pub fn end(&mut self) -> Result<(), Malformed> {
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(Malformed),
        }
    }

    /// Returns the next byte after any whitespace, or `None` at the end of the text.
    #[inline(always)]
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            let next = self.byte()?;
            if !matches!(next, b' ' | b'\n' | b'\t' | b'\r') {
                return Some(next);
            }
            self.at += 1;
        }
    }

    /// Enters an object; then [`Scanner::next_name`] gives its members.
    ///
    /// # Errors
    /// [`Malformed`] if the next value is not an object.
    #[inline]
    pub fn open_object(&mut self) -> Result<Rest, Malformed> {
        self.open(b'{', b'}')
    }

    /// Enters an array; then [`Scanner::has_next`] says whether another value follows.
    ///
    /// # Errors
    /// [`Malformed`] if the next value is not an array.
    #[inline]
    pub fn open_array(&mut self) -> Result<Rest, Malformed> {
        self.open(b'[', b']')
    }

    /// Returns the name of the object's next member, whose value the caller must read next. Returns
    /// `None` and closes the object if there are no more members.
    ///
    /// # Errors
    /// [`Malformed`].
    #[inline(always)]
    pub fn next_name(&mut self, rest: &mut Rest) -> Result<Option<Text<'j>>, Malformed> {
        if !self.has_next(rest)? {
            return Ok(None);
        }
        self.expect(b'"')?;
        let name = self.string()?;
        self.expect(b':')?;
        Ok(Some(name))
    }

    /// Returns the result of `find` for the name of the object's next member, whose value the
    /// caller must read next. `find` is not called if an earlier object had the same name in the
    /// same place. `at` is the member's index, counted from 0. Returns `None` and closes the object
    /// if there are no more members.
    ///
    /// # Errors
    /// [`Malformed`], or what `find` returns.
    #[inline(always)]
    pub fn next_member<T: Copy>(
        &mut self,
        rest: &mut Rest,
        at: usize,
        layout: &mut Layout<T>,
        find: impl FnOnce(Text<'j>) -> Result<T, Malformed>,
    ) -> Result<Option<T>, Malformed> {
        if let Some((lead, found)) = layout.members.get(at)
            && rest.state != State::Closed
            && lead.begins(self.json.get(self.at..).unwrap_or_default())
        {
            self.at += lead.bytes;
            rest.state = State::Later;
            return Ok(Some(*found));
        }
        let start = self.at;
        let Some(name) = self.next_name(rest)? else { return Ok(None) };
        let found = find(name)?;
        layout.learn(at, self.since(start), found);
        Ok(Some(found))
    }

    /// Enters the member with the index `at`, if it is spelled as in `layout`. The caller must then
    /// read its value. Otherwise reads nothing.
    #[inline(always)]
    pub fn enter_member(&mut self, rest: &mut Rest, at: usize, layout: &Layout<()>) -> bool {
        let Some((lead, ())) = layout.members.get(at) else { return false };
        let is_next = lead.begins(self.json.get(self.at..).unwrap_or_default());
        if is_next {
            self.at += lead.bytes;
            rest.state = State::Later;
        }
        is_next
    }

    /// Whether another value follows, which the caller must read next. If not, the array is closed.
    ///
    /// # Errors
    /// [`Malformed`].
    #[inline(always)]
    pub fn has_next(&mut self, rest: &mut Rest) -> Result<bool, Malformed> {
        if rest.state == State::Closed {
            return Ok(false);
        }
        let next = self.peek().ok_or(Malformed)?;
        if next == rest.close {
            self.at += 1;
            self.depth -= 1;
            rest.state = State::Closed;
            return Ok(false);
        }
        if rest.state == State::Later {
            self.expect(b',')?;
        }
        rest.state = State::Later;
        Ok(true)
    }

    /// Reads a value of any kind.
    ///
    /// # Errors
    /// [`Malformed`].
    #[inline]
    pub fn value(&mut self) -> Result<Value<'j>, Malformed> {
        match self.peek().ok_or(Malformed)? {
            b'"' => {
                self.at += 1;
                Ok(Value::Text(self.string()?))
            }
            b'-' | b'0'..=b'9' => Ok(Value::Number(self.number()?)),
            _ => self.word_or_nested(),
        }
    }

    /// Reads the next value if it is an integer with few digits, as most are. Otherwise reads
    /// nothing.
    #[inline(always)]
    pub fn short_integer(&mut self) -> Option<i64> {
        /// A number of digits that cannot overflow.
        const DIGITS_MAX: usize = 17;
        let first = self.peek()?;
        let start = self.at + usize::from(first == b'-');
        let (mut at, mut value) = (start, 0);
        let end = loop {
            let next = self.json.get(at).copied().unwrap_or(b' ');
            if !next.is_ascii_digit() {
                break next;
            }
            value = 10 * value + i64::from(next - b'0');
            at += 1;
            if at - start > DIGITS_MAX {
                return None;
            }
        };
        let is_padded = at - start > 1 && self.json.get(start) == Some(&b'0');
        if at == start || is_padded || matches!(end, b'.' | b'e' | b'E') {
            return None;
        }
        self.at = at;
        Some(if first == b'-' { -value } else { value })
    }

    /// Reads a value of any kind, and returns its source text.
    ///
    /// # Errors
    /// [`Malformed`].
    #[inline]
    pub fn raw(&mut self) -> Result<&'j str, Malformed> {
        let span = self.span()?;
        Ok(text(self.since(span.start)))
    }

    /// Reads a value of any kind, and returns its place in the text.
    ///
    /// # Errors
    /// [`Malformed`].
    #[inline(always)]
    pub fn span(&mut self) -> Result<Range<usize>, Malformed> {
        self.peek();
        let start = self.at;
        self.skip()?;
        Ok(start..self.at)
    }

    /// Skips a value of any kind.
    ///
    /// # Errors
    /// [`Malformed`].
    #[inline(always)]
    pub fn skip(&mut self) -> Result<(), Malformed> {
        match self.peek().ok_or(Malformed)? {
            b'"' => {
                self.at += 1;
                self.string()?;
            }
            b'-' | b'0'..=b'9' => {
                self.number()?;
            }
            _ => {
                self.word_or_nested()?;
            }
        }
        Ok(())
    }

    #[inline(never)]
    fn word_or_nested(&mut self) -> Result<Value<'j>, Malformed> {
        match self.peek().ok_or(Malformed)? {
            b'{' => {
                let mut rest = self.open_object()?;
                while self.next_name(&mut rest)?.is_some() {
                    self.skip()?;
                }
                Ok(Value::Object)
            }
            b'[' => {
                let mut rest = self.open_array()?;
                while self.has_next(&mut rest)? {
                    self.skip()?;
                }
                Ok(Value::Array)
            }
            b't' => self.word("true", Value::Boolean(true)),
            b'f' => self.word("false", Value::Boolean(false)),
            b'n' => self.word("null", Value::Null),
            _ => Err(Malformed),
        }
    }

    #[inline]
    fn open(&mut self, open: u8, close: u8) -> Result<Rest, Malformed> {
        self.expect(open)?;
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(Malformed);
        }
        Ok(Rest { close, state: State::First })
    }

    #[inline(always)]
    fn byte(&self) -> Option<u8> {
        self.json.get(self.at).copied()
    }

    #[inline(always)]
    fn since(&self, start: usize) -> &'j [u8] {
        self.json.get(start..self.at).unwrap_or_default()
    }

    #[inline(always)]
    fn expect(&mut self, wanted: u8) -> Result<(), Malformed> {
        match self.peek() {
            Some(next) if next == wanted => {
                self.at += 1;
                Ok(())
            }
            _ => Err(Malformed),
        }
    }

    fn word(&mut self, word: &str, value: Value<'j>) -> Result<Value<'j>, Malformed> {
        let rest = self.json.get(self.at..).ok_or(Malformed)?;
        if !rest.starts_with(word.as_bytes()) {
            return Err(Malformed);
        }
        self.at += word.len();
        Ok(value)
    }

    /// The rest of a string whose opening quote has been read.
    #[inline(always)]
    fn string(&mut self) -> Result<Text<'j>, Malformed> {
        let start = self.at;
        let mut is_escaped = false;
        loop {
            let rest = self.json.get(self.at..).ok_or(Malformed)?;
            match rest.first_chunk() {
                Some(eight) => match first_of_note(*eight) {
                    Some(skipped) => self.at += skipped,
                    None => {
                        self.at += eight.len();
                        continue;
                    }
                },
                None => {
                    let of_note = |byte: &u8| matches!(byte, b'"' | b'\\' | ..0x20);
                    self.at += rest.iter().position(of_note).ok_or(Malformed)?;
                }
            }
            match self.byte() {
                Some(b'"') => break,
                Some(b'\\') => {
                    is_escaped = true;
                    self.escape()?;
                }
                _ => return Err(Malformed),
            }
        }
        let text = self.since(start);
        self.at += 1;
        Ok(Text { text, is_escaped })
    }

    fn escape(&mut self) -> Result<(), Malformed> {
        let rest = self.json.get(self.at..).ok_or(Malformed)?;
        self.at += match rest {
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', a, b, c, d, ..]
                if [a, b, c, d].iter().all(|digit| digit.is_ascii_hexdigit()) =>
            {
                6
            }
            _ => return Err(Malformed),
        };
        Ok(())
    }

    #[inline(always)]
    fn number(&mut self) -> Result<Number<'j>, Malformed> {
        let start = self.at;
        if self.byte() == Some(b'-') {
            self.at += 1;
        }
        match self.byte() {
            Some(b'0') => self.at += 1,
            _ => self.digits()?,
        }
        let mut form = Form::Integer;
        if self.byte() == Some(b'.') {
            form = Form::Fraction;
            self.at += 1;
            self.digits()?;
        }
        if let Some(b'e' | b'E') = self.byte() {
            form = Form::Exponent;
            self.at += 1;
            if let Some(b'+' | b'-') = self.byte() {
                self.at += 1;
            }
            self.digits()?;
        }
        Ok(Number { text: self.since(start), form })
    }

    /// One digit or more.
    #[inline(always)]
    fn digits(&mut self) -> Result<(), Malformed> {
        let start = self.at;
        while self.byte().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
        if self.at == start { Err(Malformed) } else { Ok(()) }
    }
}

impl<T> Default for Layout<T> {
    fn default() -> Self {
        Self { members: Vec::new() }
    }
}

impl<T> Layout<T> {
    /// Remembers the text that precedes the value with the index `at`, and forgets later ones.
    #[inline(never)]
    pub fn learn(&mut self, at: usize, lead: &[u8], found: T) {
        if at < self.members.len() {
            self.members.truncate(at);
        }
        if at == self.members.len() && at < MEMBERS_LEARNT_MAX {
            self.members.push((Lead::new(lead), found));
        }
    }
}

impl Lead {
    fn new(lead: &[u8]) -> Self {
        let (first, others) = lead.split_at(lead.len().min(16));
        let mut padded = [0; 16];
        padded.iter_mut().zip(first).for_each(|(to, from)| *to = *from);
        let unused = 8 * (16 - first.len());
        Self {
            bytes: lead.len(),
            first: u128::from_le_bytes(padded),
            mask: u128::MAX.checked_shr(u32::try_from(unused).unwrap_or(0)).unwrap_or(0),
            others: others.into(),
        }
    }

    /// Whether a text starts with these bytes. May return a false negative near the end of a text.
    #[inline(always)]
    fn begins(&self, text: &[u8]) -> bool {
        let Some((first, others)) = text.split_first_chunk() else { return false };
        (u128::from_le_bytes(*first) ^ self.first) & self.mask == 0
            && (self.others.is_empty() || others.starts_with(&self.others))
    }
}

impl<'j> Number<'j> {
    /// The source text of the number.
    #[must_use]
    #[inline]
    pub fn text(self) -> &'j str {
        text(self.text)
    }

    /// Whether the number has neither a fraction nor an exponent.
    #[must_use]
    pub fn is_integer(self) -> bool {
        self.form == Form::Integer
    }

    /// Whether the number's form alone shows that it is within the range of a float.
    #[must_use]
    #[inline]
    pub fn is_surely_finite(self) -> bool {
        const DIGITS: usize = f64::MAX_10_EXP.unsigned_abs() as usize;
        self.form != Form::Exponent && self.text.len() <= DIGITS
    }

    /// The canonical text of the number. An integer that fits in 64 bits keeps its source text, and
    /// any other number becomes the shortest decimal that denotes the same float. Returns `None` if
    /// the number is too large for a float.
    #[must_use]
    pub fn canonical(self) -> Option<Cow<'j, str>> {
        let text = self.text();
        let is_within = || text.parse::<i64>().is_ok() || text.parse::<u64>().is_ok();
        if self.is_integer() && is_within() {
            return Some(Cow::Borrowed(text));
        }
        self.as_f64().map(|number| Cow::Owned(number.to_string()))
    }

    /// The nearest float, or `None` if the number is too large.
    #[must_use]
    #[inline]
    pub fn as_f64(self) -> Option<f64> {
        self.text().parse().ok().filter(|value: &f64| value.is_finite())
    }
}

impl<'j> Text<'j> {
    /// Whether the unescaped string equals `wanted`.
    ///
    /// # Errors
    /// [`Malformed`] if the string contains an unpaired surrogate escape.
    #[inline(always)]
    pub fn is(self, wanted: &str) -> Result<bool, Malformed> {
        if self.is_escaped {
            return Ok(self.unescaped()? == wanted);
        }
        // Names are short, so an inline comparison is faster than a call.
        let wanted = wanted.as_bytes();
        let same = self.text.iter().zip(wanted).all(|(ours, theirs)| ours == theirs);
        Ok(self.text.len() == wanted.len() && same)
    }

    /// The string with its escapes resolved.
    ///
    /// # Errors
    /// [`Malformed`] if the string contains an unpaired surrogate escape.
    #[inline]
    pub fn unescaped(self) -> Result<Cow<'j, str>, Malformed> {
        let text = text(self.text);
        if !self.is_escaped {
            return Ok(Cow::Borrowed(text));
        }
        let quoted = format!("\"{text}\"");
        serde_json::from_str(&quoted).map(Cow::Owned).map_err(|_| Malformed)
    }
}

/// Converts a part of a scanner's text, which is valid UTF-8 because ASCII bytes delimit it.
#[inline]
fn text(part: &[u8]) -> &str {
    std::str::from_utf8(part).unwrap_or_default()
}

/// The index of the first of eight bytes that is special in a string: a quote, a backslash or a
/// control character.
///
/// Based on "Determine if a word has a byte less than n" in Bit Twiddling Hacks (S. E. Anderson).
/// Above the first such byte, the subtraction may borrow and cause false matches, but the first
/// match is exact.
#[inline(always)]
const fn first_of_note(bytes: [u8; 8]) -> Option<usize> {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const HIGHS: u64 = 0x8080_8080_8080_8080;
    let word = u64::from_le_bytes(bytes);
    let quotes = word ^ (ONES * b'"' as u64);
    let backslashes = word ^ (ONES * b'\\' as u64);
    let control = word.wrapping_sub(ONES * 0x20) & !word;
    let quote = quotes.wrapping_sub(ONES) & !quotes;
    let backslash = backslashes.wrapping_sub(ONES) & !backslashes;
    match (control | quote | backslash) & HIGHS {
        0 => None,
        found => Some(found.trailing_zeros() as usize / 8),
    }
}

/// Whether there are at least 16 bytes and all are ASCII. Unlike `is_ascii`, this function needs no
/// loop over the trailing bytes.
#[inline]
fn is_long_ascii(bytes: &[u8]) -> bool {
    const HIGHS: u128 = u128::from_ne_bytes([0x80; 16]);
    let with = |all: u128, more: &[u8; 16]| all | u128::from_ne_bytes(*more);
    bytes
        .last_chunk()
        .is_some_and(|last| bytes.as_chunks().0.iter().fold(with(0, last), with) & HIGHS == 0)
}
