//! LCS: the longest common subsequence of two values, computed with the usual table of lengths for
//! all pairs of prefixes.

use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, ReadMany};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::limits::LCS_BYTES_MAX;
use crate::number::integer;
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { String
    "lcs" -3 [READ] FIRST_TWO parse(lcs),
        "7.0.0" "O(N)" "Finds the longest common subsequence of two values.";
};

/// The form of the reply to LCS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LcsShown {
    /// The subsequence.
    Subsequence,
    /// The length of the subsequence.
    Length,
    /// The positions of the runs in which the two values match.
    Indexes {
        /// The minimum length of a reported run, in bytes.
        length_min: u64,
        /// Whether the reply includes the length of each run.
        with_length: bool,
    },
}

fn lcs(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let (mut length, mut indexes, mut with_length, mut length_min) = (false, false, false, 0);
    let mut at = 3;
    while at < arguments.len() {
        if arguments.is(at, "IDX") {
            indexes = true;
        } else if arguments.is(at, "LEN") {
            length = true;
        } else if arguments.is(at, "WITHMATCHLEN") {
            with_length = true;
        } else if arguments.is(at, "MINMATCHLEN") && at + 1 < arguments.len() {
            at += 1;
            length_min = u64::try_from(integer(arguments.get(at))?).unwrap_or(0);
        } else {
            return Err(ReplyError::Syntax);
        }
        at += 1;
    }
    let shown = match (length, indexes) {
        (true, true) => return Err(ReplyError::LengthAndIndexes),
        (true, false) => LcsShown::Length,
        (false, true) => LcsShown::Indexes { length_min, with_length },
        (false, false) => LcsShown::Subsequence,
    };
    let (first, second) = (arguments.bytes(1), arguments.bytes(2));
    Ok(Command::ReadMany(ReadMany::CommonSubsequence { first, second, shown }))
}

/// The longest common subsequence of two values.
pub(crate) struct Lcs {
    subsequence: Vec<u8>,
    /// The matching runs, from the end of the values to their start.
    matches: Vec<Match>,
}

/// A run of bytes that both values have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Match {
    first: usize,
    second: usize,
    length: usize,
}

impl Lcs {
    /// Finds the subsequence. Time and memory are proportional to the product of the two lengths.
    ///
    /// # Errors
    /// [`ReplyError::LcsTooLarge`].
    pub(crate) fn find(first: &[u8], second: &[u8]) -> Result<Self, ReplyError> {
        let table = LcsTable::fill(first, second)?;
        let mut found = Self { subsequence: Vec::new(), matches: Vec::new() };
        let (mut i, mut j) = (first.len(), second.len());
        let mut run: Option<Match> = None;
        while i > 0 && j > 0 {
            let byte = first.get(i - 1).copied();
            if byte == second.get(j - 1).copied() {
                found.subsequence.extend(byte);
                (i, j) = (i - 1, j - 1);
                run = match run {
                    Some(run) if run.first == i + 1 && run.second == j + 1 => {
                        Some(Match { first: i, second: j, length: run.length + 1 })
                    }
                    ended => {
                        found.matches.extend(ended);
                        Some(Match { first: i, second: j, length: 1 })
                    }
                };
            } else {
                found.matches.extend(run.take());
                if table.at(i - 1, j) > table.at(i, j - 1) {
                    i -= 1;
                } else {
                    j -= 1;
                }
            }
        }
        found.matches.extend(run);
        found.subsequence.reverse();
        Ok(found)
    }

    /// Encodes the reply in the requested form.
    pub(crate) fn encode(&self, encoder: &mut Encoder, shown: LcsShown) {
        match shown {
            LcsShown::Subsequence => encoder.bulk(&self.subsequence),
            LcsShown::Length => encoder.count(self.subsequence.len()),
            LcsShown::Indexes { length_min, with_length } => {
                let length_min = usize::try_from(length_min).unwrap_or(usize::MAX);
                let chosen = || self.matches.iter().filter(|found| found.length >= length_min);
                encoder.map(2);
                encoder.bulk(b"matches");
                encoder.array(chosen().count());
                for found in chosen() {
                    encoder.array(if with_length { 3 } else { 2 });
                    for start in [found.first, found.second] {
                        encoder.array(2);
                        encoder.count(start);
                        encoder.count(start + found.length - 1);
                    }
                    if with_length {
                        encoder.count(found.length);
                    }
                }
                encoder.bulk(b"len");
                encoder.count(self.subsequence.len());
            }
        }
    }
}

/// The subsequence lengths for all pairs of prefixes, with one row per prefix of the first value.
struct LcsTable {
    width: usize,
    /// A `u16` is enough, because values with a longer subsequence would exceed the memory limit.
    lengths: Vec<u16>,
}

impl LcsTable {
    fn fill(first: &[u8], second: &[u8]) -> Result<Self, ReplyError> {
        let width = second.len() + 1;
        let cells = width.checked_mul(first.len() + 1);
        let fits = |cells: &usize| *cells <= LCS_BYTES_MAX / size_of::<u16>();
        let cells = cells.filter(fits).ok_or(ReplyError::LcsTooLarge)?;
        let mut lengths = vec![0; cells];
        for (row, byte) in first.iter().enumerate() {
            let (done, open) = lengths.split_at_mut((row + 1) * width);
            let above = done.get(row * width..).unwrap_or_default();
            let mut left = 0;
            let cells = open.iter_mut().skip(1).zip(above.windows(2));
            for ((cell, above), other) in cells.zip(second) {
                let (diagonal, straight) = match above {
                    [diagonal, straight] => (*diagonal, *straight),
                    _ => (0, 0),
                };
                *cell = if byte == other { diagonal + 1 } else { straight.max(left) };
                left = *cell;
            }
        }
        Ok(Self { width, lengths })
    }

    fn at(&self, first: usize, second: usize) -> u16 {
        self.lengths.get(first * self.width + second).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subsequence_and_its_runs_are_those_of_redis() {
        let found = Lcs::find(b"ohmytext", b"mynewtext").expect("small");
        assert_eq!(found.subsequence, b"mytext");
        let runs =
            [Match { first: 4, second: 5, length: 4 }, Match { first: 2, second: 0, length: 2 }];
        assert_eq!(found.matches, runs);
        for (first, second, common) in [("", "a", ""), ("abc", "abc", "abc"), ("ab", "cd", "")] {
            let found = Lcs::find(first.as_bytes(), second.as_bytes()).expect("small");
            assert_eq!(found.subsequence, common.as_bytes());
        }
    }

    #[test]
    fn values_that_need_too_much_memory_are_refused() {
        let long = vec![b'a'; 6_000];
        assert_eq!(Lcs::find(&long, &long).err(), Some(ReplyError::LcsTooLarge));
        let found = Lcs::find(&long[..5_000], &long[..5_000]).expect("there is room");
        assert_eq!(found.subsequence.len(), 5_000);
    }
}
