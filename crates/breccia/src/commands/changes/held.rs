//! Holds the lines of a feed back until their transactions are complete.
//!
//! A crash loses the held lines, so the cursor to save is the last one that precedes all of them.
//! Lines that were released may follow it too. The cursor is therefore saved as `CURSOR.MICROS`,
//! and the next run skips the changes that were committed before that time.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};

use breccia_client::Timestamp;

/// The size after which released lines are passed on, in bytes.
const WRITE_BYTES: usize = 1 << 20;
/// Stands in the place of a timestamp in a line that has a cursor.
const CURSOR: &str = "cursor";

/// Where a run continues.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Resume {
    pub(super) cursor: Option<String>,
    /// The consumer needs no change with an earlier timestamp.
    pub(super) since: Option<Timestamp>,
    /// Whether the cursor came from [`Held::cursor`], and has a timestamp.
    pub(super) is_whole: bool,
}

impl Resume {
    /// Combines a saved cursor with `--since`, which applies only if there is none.
    pub(super) fn parse(saved: Option<String>, since: Option<Timestamp>) -> Self {
        let Some(saved) = saved else { return Self { cursor: None, since, is_whole: false } };
        if let Some((cursor, micros)) = saved.trim().split_once('.')
            && let Ok(micros) = micros.parse()
        {
            let cursor = (!cursor.is_empty()).then(|| cursor.to_owned());
            return Self { cursor, since: Some(Timestamp::from_micros(micros)), is_whole: true };
        }
        Self { cursor: Some(saved), since: None, is_whole: false }
    }
}

/// The changes that were received but not released. They can include a copy of the whole table, so
/// they are in a temporary file, in which each line begins with a timestamp or with [`CURSOR`].
pub(super) struct Held {
    file: Option<BufWriter<File>>,
    /// The last cursor before the held changes. Empty if the first page after `--since` is held.
    cursor: String,
    /// The consumer has all changes that were committed before this time.
    released_until: Option<Timestamp>,
}

/// Writes what must precede the line of a change in [`Held::add`].
pub(super) fn begin_line(committed_at: Timestamp, out: &mut impl Write) -> io::Result<()> {
    write!(out, "{} ", committed_at.as_micros())
}

impl Held {
    pub(super) fn new(resume: &Resume) -> Self {
        let cursor = resume.cursor.as_deref().unwrap_or_default().trim().to_owned();
        Self { file: None, cursor, released_until: resume.since }
    }

    /// Adds the lines of a page, and its cursor.
    pub(super) fn add(&mut self, lines: &[u8], cursor: &str) -> io::Result<()> {
        self.hold(lines)?;
        match &mut self.file {
            Some(file) => writeln!(file, "{CURSOR} {cursor}")?,
            None => cursor.clone_into(&mut self.cursor),
        }
        Ok(())
    }

    /// Passes on the lines of the changes before `until`, in the order in which they were added.
    pub(super) fn release(
        &mut self,
        until: Timestamp,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let from = self.released_until;
        if Some(until) <= from {
            return Ok(());
        }
        self.released_until = Some(until);
        let Some(file) = self.file.take() else { return Ok(()) };
        let mut file = file.into_inner()?;
        file.rewind()?;
        let mut released = Vec::new();
        for line in BufReader::new(file).lines() {
            let line = line?;
            let (head, rest) = line.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
            if head == CURSOR {
                self.add(&[], rest)?;
                continue;
            }
            let at = Timestamp::from_micros(head.parse().map_err(io::Error::other)?);
            if at >= until {
                self.hold(format!("{line}\n").as_bytes())?;
            } else if Some(at) >= from {
                writeln!(released, "{rest}")?;
            }
            if released.len() >= WRITE_BYTES {
                write(&std::mem::take(&mut released))?;
            }
        }
        write(&released)
    }

    /// Returns the cursor from which a run delivers exactly the changes that were not released.
    pub(super) fn cursor(&self) -> String {
        match self.released_until {
            Some(until) => format!("{}.{}", self.cursor, until.as_micros()),
            None => self.cursor.clone(),
        }
    }

    fn hold(&mut self, lines: &[u8]) -> io::Result<()> {
        match &mut self.file {
            _ if lines.is_empty() => Ok(()),
            Some(file) => file.write_all(lines),
            None => self.file.insert(BufWriter::new(tempfile::tempfile()?)).write_all(lines),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(held: &mut Held, until: i64) -> String {
        let mut lines = Vec::new();
        held.release(Timestamp::from_micros(until), |it| lines.write_all(it)).expect("releases");
        String::from_utf8(lines).expect("text")
    }

    #[test]
    fn a_run_that_ends_with_held_changes_is_continued_without_a_gap_or_a_repetition() {
        let pages = [("1 a\n", "one"), ("5 b\n2 c\n", "two"), ("3 d\n", "three")];
        let mut held = Held::new(&Resume::parse(Some("start\n".into()), None));
        for (lines, cursor) in pages {
            held.add(lines.as_bytes(), cursor).expect("adds");
        }
        assert_eq!(held.cursor(), "start");
        assert_eq!(release(&mut held, 5), "a\nc\nd\n");
        assert_eq!(held.cursor(), "one.5");

        let mut held = Held::new(&Resume::parse(Some(held.cursor()), None));
        for (lines, cursor) in &pages[1..] {
            held.add(lines.as_bytes(), cursor).expect("adds");
        }
        assert_eq!(release(&mut held, 6), "b\n");
        assert_eq!(held.cursor(), "three.6");
    }

    #[test]
    fn a_start_at_a_time_skips_earlier_commits_and_is_continued_at_a_time() {
        let at = |micros| Some(Timestamp::from_micros(micros));
        let mut held = Held::new(&Resume::parse(None, at(2)));
        held.add(b"1 a\n2 b\n9 c\n", "one").expect("adds");
        assert_eq!(release(&mut held, 5), "b\n");
        let resume = Resume::parse(Some(held.cursor()), at(2));
        assert_eq!(resume, Resume { cursor: None, since: at(5), is_whole: true });
    }
}
