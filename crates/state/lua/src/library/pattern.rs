//! A backtracking matcher for Lua's patterns, with metered steps and bounded recursion.

use std::ops::Range;

use rilua::{LuaResult, runtime_error};

use crate::limits::{CAPTURES_MAX, PATTERN_DEPTH_MAX};
use crate::{dialect, meter};

/// Steps that the matcher takes before it pays for them.
const UNPAID_STEPS_MAX: usize = 256;

pub(super) struct Match {
    pub(super) range: Range<usize>,
    pub(super) captures: Vec<Capture>,
}

#[derive(Clone)]
pub(super) enum Capture {
    Open(usize),
    Text(Range<usize>),
    Position(usize),
}

/// How a search interprets its pattern.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    /// No byte is special.
    Plain,
    /// A leading `^` anchors the match at the starting offset.
    Full,
    /// A leading `^` is an ordinary byte, as in `gmatch`.
    Unanchored,
}

/// Returns the first match that starts at or after the offset `from`.
pub(super) fn search(
    subject: &[u8],
    pattern: &[u8],
    from: usize,
    syntax: Syntax,
) -> LuaResult<Option<Match>> {
    let pattern = if syntax == Syntax::Plain { pattern } else { dialect::c_string(pattern) };
    let steps = if dialect::is_legacy() { 0 } else { pattern.len() };
    let (pattern, last) = match pattern {
        [b'^', rest @ ..] if syntax == Syntax::Full => (rest, from.min(subject.len())),
        _ => (pattern, subject.len()),
    };
    let mut matcher = Matcher { subject, captures: Vec::new(), steps };
    let mut found = None;
    for start in from..=last {
        let end = match syntax {
            Syntax::Plain => matcher.literal(start, pattern)?,
            _ => matcher.sequence(start, pattern, 0)?,
        };
        if let Some(end) = end {
            found = Some(start..end);
            break;
        }
    }
    meter::charge_scan(matcher.steps)?;
    Ok(found.map(|range| Match { range, captures: matcher.captures }))
}

/// Each matching method takes an offset in the subject and returns the end of the match. A method
/// that finds no match leaves the captures as they were.
struct Matcher<'a> {
    subject: &'a [u8],
    captures: Vec<Capture>,
    steps: usize,
}

type End = LuaResult<Option<usize>>;

impl Matcher<'_> {
    fn sequence(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> End {
        if depth > PATTERN_DEPTH_MAX {
            return Err(runtime_error("pattern too complex"));
        }
        loop {
            self.step(2)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(runtime_error("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => {
                    let (set, rest) = split_class(rest)?;
                    (self.frontier(at, set)?, rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match split_class(pattern)? {
                    (class, [repeat @ (b'?' | b'*' | b'+'), rest @ ..]) => {
                        return self.greedy(at, (class, *repeat), rest, depth);
                    }
                    (class, [b'-', rest @ ..]) => return self.lazy(at, class, rest, depth),
                    (class, rest) => (self.accepts(at, class)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    fn greedy(&mut self, at: usize, item: (&[u8], u8), rest: &[u8], depth: usize) -> End {
        let (class, repeat) = item;
        let mut longest = at;
        while (repeat != b'?' || longest == at) && self.accepts(longest, class)? {
            longest += 1;
        }
        for next in (at + usize::from(repeat == b'+')..=longest).rev() {
            if let Some(end) = self.sequence(next, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn lazy(&mut self, mut at: usize, class: &[u8], rest: &[u8], depth: usize) -> End {
        self.step(class.len())?;
        loop {
            let end = self.sequence(at, rest, depth + 1)?;
            if end.is_some() || !self.accepts(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8], depth: usize) -> End {
        if self.captures.len() == CAPTURES_MAX {
            return Err(runtime_error("too many captures"));
        }
        self.captures.push(capture);
        let end = self.sequence(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> End {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, capture)| {
            if let Capture::Open(start) = capture { Some((index, *start)) } else { None }
        });
        let (index, start) = innermost.ok_or_else(|| runtime_error("invalid pattern capture"))?;
        self.replace(index, Capture::Text(start..at));
        let end = self.sequence(at, rest, depth + 1)?;
        if end.is_none() {
            self.replace(index, Capture::Open(start));
        }
        Ok(end)
    }

    fn replace(&mut self, index: usize, capture: Capture) {
        if let Some(slot) = self.captures.get_mut(index) {
            *slot = capture;
        }
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> End {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1_usize;
        for (offset, &byte) in self.subject.iter().enumerate().skip(at + 1) {
            self.step(1)?;
            unclosed =
                if byte == close { unclosed - 1 } else { unclosed + usize::from(byte == open) };
            if unclosed == 0 {
                return Ok(Some(offset + 1));
            }
        }
        Ok(None)
    }

    fn frontier(&mut self, at: usize, set: &[u8]) -> End {
        if !set.starts_with(b"[") {
            return Err(runtime_error("missing '[' after '%f' in pattern"));
        }
        self.step(2 * set.len())?;
        let is_member = |offset: Option<usize>| {
            contains(set, offset.and_then(|offset| self.subject.get(offset)).copied().unwrap_or(0))
        };
        Ok((!is_member(at.checked_sub(1)) && is_member(Some(at))).then_some(at))
    }

    fn back_reference(&mut self, at: usize, digit: u8) -> End {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))) {
            Some(Capture::Text(range)) => {
                self.literal(at, self.subject.get(range.clone()).unwrap_or_default())
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err(runtime_error("invalid capture index")),
        }
    }

    fn literal(&mut self, at: usize, text: &[u8]) -> End {
        let rest = self.subject.get(at..).unwrap_or_default();
        let equal = rest.iter().zip(text).take_while(|(left, right)| left == right).count();
        self.step(1 + equal)?;
        Ok((equal == text.len()).then_some(at + equal))
    }

    fn accepts(&mut self, at: usize, class: &[u8]) -> LuaResult<bool> {
        self.step(class.len())?;
        Ok(self.subject.get(at).is_some_and(|&byte| contains(class, byte)))
    }

    fn step(&mut self, count: usize) -> LuaResult<()> {
        self.steps += count;
        if self.steps > UNPAID_STEPS_MAX {
            meter::charge_scan(std::mem::take(&mut self.steps))?;
        }
        Ok(())
    }
}

/// Splits a pattern after its first item that matches one byte.
fn split_class(pattern: &[u8]) -> LuaResult<(&[u8], &[u8])> {
    let length = match pattern {
        [] => 0,
        [b'%'] => return Err(runtime_error("malformed pattern (ends with '%')")),
        [b'%', ..] => 2,
        [b'[', rest @ ..] => {
            let first = 1 + usize::from(rest.starts_with(b"^"));
            let mut at = first;
            loop {
                match pattern.get(at) {
                    Some(b']') if at > first => break at + 1,
                    Some(b'%') => at += 2,
                    Some(_) => at += 1,
                    None => {
                        meter::charge_scan(at)?;
                        return Err(runtime_error("malformed pattern (missing ']')"));
                    }
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(length))
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => is_in_named_class(*name, byte),
        [b'[', b'^', members @ .., b']'] => !is_in_set(members, byte),
        [b'[', members @ .., b']'] => is_in_set(members, byte),
        _ => class.first() == Some(&byte),
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (is_in_named_class(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

fn is_in_named_class(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member != name.is_ascii_uppercase()
}
