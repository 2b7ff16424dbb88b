//! Decides how far an import gets whose rows are written before all of them have been read.

use std::sync::Arc;

use anyhow::Result;
use breccia_command::exit::Failure;
use breccia_command::payload;
use futures::stream::{BoxStream, StreamExt, unfold};
use indicatif::ProgressBar;
use parking_lot::Mutex;

use super::check::{CHOOSE_WINNER, CheckArgs, Examined};
use super::reading::Batch;
use super::repeats::{Recent, Repeats};
use super::report::Report;
use super::validation::ValidRow;

/// Passes rows on until the first one that stops the import.
pub(super) struct Gate {
    pub(super) report: Report,
    /// Why the later rows were held back.
    pub(super) stop: Option<Failure>,
    checks: CheckArgs,
    recent: Recent,
    /// All keys, for the duplicates that are too far apart for `recent`.
    all: Option<Repeats>,
    bar: ProgressBar,
}

impl Gate {
    pub(super) fn new(report: Report, checks: CheckArgs, bar: ProgressBar) -> Self {
        let all = checks.on_duplicate.is_none().then(Repeats::new);
        Self { report, stop: None, checks, recent: Recent::default(), all, bar }
    }

    /// The rows that pass. The stream ends at a stop, without waiting for more input.
    pub(super) fn passing(
        gate: Arc<Mutex<Self>>,
        batches: BoxStream<'static, Examined>,
    ) -> BoxStream<'static, Batch> {
        let passing = unfold((gate, batches), |(gate, mut batches)| async move {
            if gate.lock().stop.is_some() {
                return None;
            }
            let examined = batches.next().await?;
            let rows = gate.lock().pass(examined);
            Some((rows, (gate, batches)))
        });
        passing.boxed()
    }

    fn pass(&mut self, examined: Examined) -> Batch {
        let Examined { rows, invalid, mut objection } = examined;
        let is_before = |line, objection: &Option<(u64, Failure)>| {
            objection.as_ref().is_none_or(|(first, _)| line < *first)
        };
        let mut last_line = u64::MAX;
        if let Some((line, _)) = invalid.first().filter(|_| !self.checks.skip_invalid)
            && is_before(*line, &objection)
        {
            let shown = self.report.names.show(*line);
            let reason = format!("{shown} is invalid; correct it, or use --skip-invalid");
            objection = Some((*line, Failure::fix(reason)));
        }
        let mut passed = Vec::with_capacity(rows.len());
        for valid in rows {
            if !is_before(valid.line, &objection) {
                break;
            }
            if let Err(failure) = self.remember(&valid) {
                objection = Some((valid.line, failure));
                break;
            }
            self.report.note_version(&valid, &self.bar);
            passed.push((valid.line, Ok(valid.row)));
        }
        if let Some((line, failure)) = objection {
            last_line = line;
            self.stop = Some(failure);
        }
        for (line, reason) in invalid.into_iter().filter(|(line, _)| *line <= last_line) {
            self.report.note(line, reason, &self.bar);
        }
        passed
    }

    fn remember(&mut self, valid: &ValidRow) -> Result<(), Failure> {
        let Some(digest) = valid.digest else { return Ok(()) };
        let is_repeated = self.recent.repeats(digest);
        let Some(all) = &mut self.all else {
            self.report.repeated_keys += u64::from(is_repeated);
            return Ok(());
        };
        if is_repeated {
            return Err(Failure::fix(format!(
                "{} (key {}) repeats the key of an earlier line; {CHOOSE_WINNER}",
                self.report.names.show(valid.line),
                payload::show(&valid.row.key)
            )));
        }
        all.add(digest, valid.line)
            .map_err(|error| Failure::fix(format!("cannot keep the keys in TMPDIR: {error}")))
    }

    /// Stops the import at its end if rows with the same key have been written.
    pub(super) fn finish(&mut self) -> Result<()> {
        let Some(all) = self.all.take() else { return Ok(()) };
        let duplicates = all.search(None)?;
        if let Some(lines) = duplicates.first {
            let [earlier, later] = lines.map(|line| self.report.names.show(line));
            self.report.repeated_keys = duplicates.count;
            self.stop.get_or_insert(Failure::fix(format!(
                "{later} has replaced {earlier}, which has the same key; {CHOOSE_WINNER}"
            )));
        }
        Ok(())
    }
}
