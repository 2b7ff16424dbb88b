//! Offers each batch of commands to the node's records of slow requests and busy keys.

use std::ops::Range;
use std::time::{Duration, Instant};

use breccia_activity::{Source, Subject, Trace};

use super::Pipeline;
use crate::arguments::Arguments;
use crate::parser::CommandBatch;
use crate::server::slow_log::PROTOCOL;
use crate::table::{self, Spec};

/// The number of different commands that name a slow batch.
const NAMES_MAX: usize = 4;

impl Pipeline {
    /// Records a batch whose replies are ready. Its commands are answered together, so a slow batch
    /// is one slow request.
    pub(super) fn record_activity(
        &self,
        batch: &CommandBatch,
        time: Range<Instant>,
        trace: &Trace,
    ) {
        let activity = &self.front.shared.activity;
        let took = if trace.has_blocked { Duration::ZERO } else { time.end - time.start };
        let mut commands = batch.commands().enumerate();
        activity.sampler.on_requests(batch.command_count(), (time.end, took), |sampled| {
            let (_, arguments) = commands.find(|(at, _)| *at == sampled)?;
            self.subject_of(arguments).filter(|_| !self.is_stranger())
        });
        if activity.slow.is_slow(took) && !trace.has_blocked && !self.is_stranger() {
            let subject = batch.commands().find_map(|arguments| self.subject_of(arguments));
            let source = Source {
                protocol: PROTOCOL.to_owned(),
                operation: names_of(batch),
                commands: batch.command_count(),
                client: self.client.address.to_string(),
                ..Source::default()
            };
            activity.slow.record(source, subject, took, trace);
        }
    }

    /// The first key of a command, if it has any.
    fn subject_of(&self, arguments: Arguments<'_>) -> Option<Subject> {
        let spec = spec_of(arguments)?;
        let key = arguments.get(spec.key_positions(arguments).next()?);
        Some(Subject::new(self.database.name(), Some(key), !spec.is_read()))
    }
}

fn spec_of(arguments: Arguments<'_>) -> Option<&'static Spec> {
    table::find(arguments.get(0))?.1.called(arguments).ok()
}

/// The first few different commands of a batch, such as `SET, GET`.
fn names_of(batch: &CommandBatch) -> String {
    let mut names: Vec<&str> = Vec::new();
    for arguments in batch.commands() {
        // In an overload every batch is slow, so a repeated command is not looked up again.
        if !names.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(arguments.get(0)))
            && let Some(spec) = spec_of(arguments)
            && !names.contains(&spec.name)
        {
            names.push(spec.name);
        }
        if names.len() == NAMES_MAX {
            break;
        }
    }
    names.join(", ").replace('|', " ").to_ascii_uppercase()
}
