//! Reads the numbers, words and times of which dates and intervals consist.

use super::calendar::Clock;
use super::types::to_micros;

/// The unread part of a text.
#[derive(Clone, Copy)]
pub(super) struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text }
    }

    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    /// The text that has been read since `start`, an earlier copy of this scanner.
    pub(super) fn since(&self, start: Self) -> &'a str {
        start.rest.strip_suffix(self.rest).unwrap_or_default()
    }

    pub(super) fn character(&mut self) -> Option<char> {
        self.take(self.peek()?.len_utf8())?.chars().next()
    }

    pub(super) fn take(&mut self, bytes: usize) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_at_checked(bytes)?;
        self.rest = rest;
        Some(taken)
    }

    pub(super) fn take_while(&mut self, accepts: impl Fn(&u8) -> bool) -> &'a str {
        self.take(self.rest.bytes().take_while(accepts).count()).unwrap_or_default()
    }

    pub(super) fn eat(&mut self, prefix: &str) -> bool {
        self.rest.starts_with(prefix) && self.take(prefix.len()).is_some()
    }

    pub(super) fn eat_ignoring_case(&mut self, prefix: &str) -> bool {
        let start = self.rest.get(..prefix.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(prefix) && self.eat(start))
    }

    pub(super) fn spaces(&mut self) -> &'a str {
        self.take_while(u8::is_ascii_whitespace)
    }

    pub(super) fn letters(&mut self) -> &'a str {
        self.take_while(u8::is_ascii_alphabetic)
    }

    pub(super) fn digits(&mut self) -> &'a str {
        self.take_while(u8::is_ascii_digit)
    }

    /// Reads a sign as 1 or -1.
    pub(super) fn sign(&mut self) -> Option<i64> {
        if self.eat("-") { Some(-1) } else { self.eat("+").then_some(1) }
    }

    /// Reads digits. The number saturates, so that range checks reject it.
    pub(super) fn number(&mut self) -> Option<i64> {
        let digits = self.digits();
        (!digits.is_empty()).then(|| digits.parse().unwrap_or(i64::MAX))
    }

    /// Reads a decimal point and its digits.
    pub(super) fn fraction(&mut self) -> Option<f64> {
        let start = self.rest;
        if !self.eat(".") {
            return None;
        }
        Some(start.get(..=self.digits().len())?.parse().unwrap_or(0.0))
    }

    /// Reads `H:M`, `H:M:S[.F]` or `M:S.F`, or nothing. The fields are not checked.
    pub(super) fn clock(&mut self) -> Option<Clock> {
        let mut ahead = *self;
        let first = ahead.number().filter(|_| ahead.eat(":"))?;
        let middle = ahead.number().unwrap_or(0);
        let last = ahead.eat(":").then(|| ahead.number().unwrap_or(0));
        let micro = ahead.fraction().map(to_micros);
        *self = ahead;
        Some(match (last, micro) {
            (None, Some(micro)) => Clock { hour: 0, minute: first, second: middle, micro },
            _ => Clock {
                hour: first,
                minute: middle,
                second: last.unwrap_or(0),
                micro: micro.unwrap_or(0),
            },
        })
    }
}
