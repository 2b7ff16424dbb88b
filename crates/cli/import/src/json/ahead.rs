//! Parses the next lines of a file on other threads, while the earlier ones become rows.

use std::collections::VecDeque;
use std::num::NonZero;
use std::thread::{self, JoinHandle};

use anyhow::{Error, Result, anyhow};

use crate::lines::Line;
use crate::reading::THREAD_FAILED;

/// The size of the lines that one thread parses.
const JOB_BYTES: usize = 128 << 10;
/// The number of jobs that run at a time. More would only wait for the thread that takes them.
const JOBS_MAX: usize = 4;
/// The size of the lines in jobs above which no further job starts.
const AHEAD_BYTES_MAX: usize = 4 << 20;

/// Lines, each with what was parsed from it.
type Parsed<T> = Vec<(Line, T)>;

/// The lines that have been read ahead.
pub(super) struct Ahead<T> {
    parse: fn(&Line) -> T,
    /// Zero if each line is parsed when it is needed.
    jobs_max: usize,
    /// The jobs in the order of their lines, each with the size of its lines.
    jobs: VecDeque<(usize, JoinHandle<Parsed<T>>)>,
    current: Parsed<T>,
    /// The number of lines of `current` that have been returned.
    taken: usize,
    /// How the input has ended, if it has.
    end: Option<Option<Error>>,
}

impl<T: Send + 'static> Ahead<T> {
    /// Nothing is read ahead of a pipe, whose next line may take long to arrive.
    pub(super) fn new(parse: fn(&Line) -> T, is_pipe: bool) -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let jobs_max = if is_pipe || cores == 1 { 0 } else { cores.min(JOBS_MAX) };
        Self { parse, jobs_max, jobs: VecDeque::new(), current: Vec::new(), taken: 0, end: None }
    }

    /// Returns the next line of `read`, with what was parsed from it.
    pub(super) fn next(
        &mut self,
        mut read: impl FnMut() -> Result<Option<Line>>,
    ) -> Result<Option<&mut (Line, T)>> {
        if self.jobs_max == 0 {
            let parse = self.parse;
            self.current.clear();
            self.current.extend(read()?.map(|line| with_parsed(line, parse)));
            return Ok(self.current.first_mut());
        }
        while self.taken == self.current.len() {
            self.start_jobs(&mut read);
            let Some((_, job)) = self.jobs.pop_front() else {
                return self.end.as_mut().and_then(Option::take).map_or(Ok(None), Err);
            };
            self.current = job.join().map_err(|_| anyhow!(THREAD_FAILED))?;
            self.taken = 0;
        }
        self.taken += 1;
        Ok(self.current.get_mut(self.taken - 1))
    }

    fn start_jobs(&mut self, read: &mut impl FnMut() -> Result<Option<Line>>) {
        while self.end.is_none()
            && self.jobs.len() <= self.jobs_max
            && self.jobs.iter().map(|(bytes, _)| bytes).sum::<usize>() < AHEAD_BYTES_MAX
        {
            let mut lines = Vec::new();
            let mut bytes = 0;
            while self.end.is_none() && bytes < JOB_BYTES {
                match read() {
                    Ok(Some(line)) => {
                        bytes += line.bytes.len();
                        lines.push(line);
                    }
                    end => self.end = Some(end.err()),
                }
            }
            let parse = self.parse;
            let spent = std::mem::take(&mut self.current);
            self.taken = 0;
            let job = thread::spawn(move || {
                // Freeing the values takes almost as long as parsing them.
                drop(spent);
                lines.into_iter().map(|line| with_parsed(line, parse)).collect()
            });
            self.jobs.push_back((bytes, job));
        }
    }
}

fn with_parsed<T>(line: Line, parse: fn(&Line) -> T) -> (Line, T) {
    let parsed = parse(&line);
    (line, parsed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lines::Lines;

    #[test]
    fn lines_keep_their_order_and_an_error_follows_the_lines_before_it() {
        for is_pipe in [false, true] {
            let mut lines = Lines::of(&format!("{:1000}\n", "x").repeat(1_000));
            let mut read = || lines.find(|_| true)?.map(Some).ok_or_else(|| anyhow!("damaged"));
            let mut ahead = Ahead::new(|line| line.number, is_pipe);
            for number in 1..=1_000 {
                assert_eq!(ahead.next(&mut read).expect("reads").expect("a line").1, number);
            }
            assert!(ahead.next(&mut read).is_err());
        }
    }
}
