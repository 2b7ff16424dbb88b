//! Reads numbered lines of bounded length, which can be put back to be read again.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

use anyhow::{Context, Result};
use breccia_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::source::Text;

/// The maximum length of a line in bytes, which fits the largest value in base64. A longer line is
/// invalid.
pub(super) const LINE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// The maximum length of a line in an export. JSON writes a control character in six bytes, and
/// each row has some bytes of names and timestamps.
const EXPORTED_LINE_BYTES_MAX: usize = 6 * (KEY_BYTES_MAX + VALUE_BYTES_MAX) + 1_024;

/// The number of a line, from 1, and what begins there or why that is invalid.
pub(super) type Numbered<T> = (u64, Result<T, String>);

/// A line without its line break.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    /// The line break, which is part of the field if it is inside quotes.
    pub(super) line_break: &'static [u8],
    is_cut: bool,
}

impl Line {
    /// Its bytes, unless it was too long.
    pub(super) fn whole(&self) -> Result<&[u8], &'static str> {
        if self.is_cut {
            Err("the line exceeds the maximum size of a value")
        } else {
            Ok(&self.bytes)
        }
    }

    pub(super) fn is_blank(&self) -> bool {
        self.bytes.trim_ascii().is_empty()
    }

    /// Appends the line as it was read, for [`Lines::put_back`].
    pub(super) fn append_to(&self, text: &mut Vec<u8>) {
        text.extend_from_slice(&self.bytes);
        // One more byte makes a line that was cut too long again.
        text.extend_from_slice(if self.is_cut { b"_\n" } else { self.line_break });
    }
}

/// Reads lines.
pub(super) struct Lines {
    text: Text,
    last: u64,
    /// The lines that were put back. They are stored as bytes, because a value may have millions of
    /// short lines.
    again: VecDeque<u8>,
    /// The number of the last line of the text, once it is known to have no line break.
    unfinished: Option<u64>,
    bytes_max: usize,
}

impl Lines {
    pub(super) fn new(text: Text) -> Self {
        Self { text, last: 0, again: VecDeque::new(), unfinished: None, bytes_max: LINE_BYTES_MAX }
    }

    /// Reads lines that may be as long as an export writes them.
    pub(super) fn of_export(text: Text) -> Self {
        Self { bytes_max: EXPORTED_LINE_BYTES_MAX, ..Self::new(text) }
    }

    /// The next line that is wanted, or `None` at the end.
    pub(super) fn find(&mut self, is_wanted: impl Fn(&Line) -> bool) -> Result<Option<Line>> {
        loop {
            let next = self.read();
            let next =
                next.with_context(|| format!("cannot read the file after line {}", self.last))?;
            if next.as_ref().is_none_or(&is_wanted) {
                return Ok(next);
            }
        }
    }

    /// Offers the number of the next line and the buffered text to `parse`. If `parse` returns the
    /// length of that line with its line break, the line is consumed and the result is `true`.
    pub(super) fn take_buffered(
        &mut self,
        parse: impl FnOnce(u64, &[u8]) -> Option<usize>,
    ) -> Result<bool> {
        if !self.again.is_empty() {
            return Ok(false);
        }
        let last = self.last;
        let buffered = match self.text.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(false),
            filled => filled.with_context(|| format!("cannot read the file after line {last}"))?,
        };
        let buffered = buffered.get(..self.bytes_max).unwrap_or(buffered);
        let Some(length) = parse(last + 1, buffered) else { return Ok(false) };
        self.text.consume(length);
        self.last += 1;
        Ok(true)
    }

    fn read(&mut self) -> io::Result<Option<Line>> {
        let mut bytes = Vec::new();
        let mut text = (&mut self.again).chain(&mut self.text);
        if text.by_ref().take(self.bytes_max as u64 + 1).read_until(b'\n', &mut bytes)? == 0 {
            return Ok(None);
        }
        self.last += 1;
        let line_break = [&b"\r\n"[..], b"\n"].into_iter().find(|end| bytes.ends_with(end));
        let line_break = line_break.unwrap_or_default();
        bytes.truncate(bytes.len() - line_break.len());
        let is_cut = bytes.len() > self.bytes_max;
        if is_cut {
            text.skip_until(b'\n')?;
            bytes.truncate(self.bytes_max);
        } else if line_break.is_empty() {
            self.unfinished = Some(self.last);
        }
        Ok(Some(Line { number: self.last, bytes, line_break, is_cut }))
    }

    /// Whether the line that was read last has no line break.
    pub(super) fn ends_midline(&self) -> bool {
        self.unfinished == Some(self.last)
    }

    /// Returns up to `count` lines without consuming them, stopping once they reach `bytes_max`
    /// bytes.
    pub(super) fn peek(&mut self, count: usize, bytes_max: usize) -> Result<Vec<Line>> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        while lines.len() < count && bytes < bytes_max {
            let Some(line) = self.find(|_| true)? else { break };
            bytes += line.bytes.len();
            lines.push(line);
        }
        let mut text = Vec::with_capacity(bytes + 2 * lines.len());
        lines.iter().for_each(|line| line.append_to(&mut text));
        self.put_back(text, lines.len());
        Ok(lines)
    }

    /// Puts back the last `count` lines; `text` is the result of [`Line::append_to`] for them.
    pub(super) fn put_back(&mut self, text: Vec<u8>, count: usize) {
        self.last -= count as u64;
        if self.again.is_empty() {
            self.again = text.into();
        } else {
            text.into_iter().rev().for_each(|byte| self.again.push_front(byte));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Lines {
        /// The lines of a text.
        pub(crate) fn of(text: &str) -> Self {
            Self::new(super::super::tests::source("any", text).text().expect("reads").1)
        }
    }

    fn all(mut lines: Lines) -> Vec<(u64, String, bool)> {
        let mut read = Vec::new();
        while let Some(line) = lines.find(|_| true).expect("reads") {
            let text = String::from_utf8(line.bytes).expect("UTF-8");
            read.push((line.number, text, !line.is_cut));
        }
        read
    }

    #[test]
    fn every_line_break_ends_a_line_and_the_last_needs_none() {
        let read = all(Lines::of("\u{feff}a\r\n\nb"));
        let want = [(1, "a".into(), true), (2, String::new(), true), (3, "b".into(), true)];
        assert_eq!(read, want);
    }

    #[test]
    fn a_line_that_is_too_long_is_cut_and_the_next_is_whole() {
        let mut lines = Lines::of("abcdef\nabc\nxy\n");
        lines.bytes_max = 3;
        assert_eq!(lines.peek(2, 100).expect("reads").len(), 2);
        let read = all(lines);
        let want = [(1, "abc".into(), false), (2, "abc".into(), true), (3, "xy".into(), true)];
        assert_eq!(read, want);
    }

    #[test]
    fn lines_that_were_put_back_come_again_in_order() {
        let mut lines = Lines::of("a\nb\nc\n");
        let first = lines.find(|_| true).expect("reads").expect("a");
        let second = lines.find(|_| true).expect("reads").expect("b");
        let mut text = Vec::new();
        first.append_to(&mut text);
        second.append_to(&mut text);
        lines.put_back(text, 2);
        assert_eq!(lines.peek(9, 2).expect("reads").len(), 2);
        let numbers: Vec<u64> = all(lines).into_iter().map(|(number, ..)| number).collect();
        assert_eq!(numbers, [1, 2, 3]);
    }
}
