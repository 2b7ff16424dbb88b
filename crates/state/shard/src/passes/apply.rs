//! Evaluates a page against the current rows of a shard.

use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_schema::limits::PROGRAM_COST_MAX;
use breccia_schema::{Assignment, Error, Program, take_values, violation};
use breccia_store::{StoreError, Transaction, key, row};
use breccia_types::wire::Reader;
use breccia_types::{Timestamp, Violation};
use bytes::Bytes;

use super::page::Computed;
use super::{
    BulkEdit, DEFINITIONS, Definition, PAGE_BYTES_MAX, PAGE_ROWS_MAX, Page, PassEnd, PassKind,
    Position, Progress, VIOLATIONS_MAX, Work,
};
use crate::schema_rules;
use crate::service::DroppedTables;
use crate::typed::RowCodec;
use crate::walk::{Visited, walk};

/// The longest key or message in a failure, which the catalog stores.
pub const REPORTED_CHARS_MAX: usize = 300;

/// A page that is being evaluated.
struct Evaluation<'p> {
    page: &'p Page,
    definition: &'p Definition,
    codec: Option<RowCodec>,
    /// The assignments that store the values of a computed edit.
    targets: Vec<Assignment>,
    now: Timestamp,
    rows_read: usize,
    bytes_read: usize,
    bytes_written: usize,
    cost: usize,
    /// The raw keys and stored values to write.
    puts: Vec<(Vec<u8>, Vec<u8>)>,
    deletions: Vec<Deletion>,
    violations: Vec<Violation>,
    /// The row at which the page has ended early.
    stopped_at: Option<Position>,
}

/// What happens to a row.
enum Effect {
    Keep,
    Put(Vec<u8>),
    Delete,
    /// The row has changed since the leader evaluated it.
    Outdated,
}

struct Deletion {
    raw: Vec<u8>,
    bytes: usize,
}

/// Applies a page if it begins at the cursor, and returns the progress of its phase.
pub(super) fn apply(
    page: &Page,
    transaction: &mut Transaction<'_>,
    dropped: &DroppedTables,
) -> Result<Option<Progress>, StoreError> {
    let mut progress = match Progress::read(transaction, page.phase)? {
        Some(progress) if progress.end.is_none() && progress.cursor == page.from => progress,
        other => return Ok(other),
    };
    let stored = transaction.get_own(&page.phase.record_name(DEFINITIONS))?;
    let definition = Definition::of_record(stored.unwrap_or_default())?;
    let schema = schema_rules::installed(transaction, definition.table.id)?.map(|it| it.schema);
    if dropped.contains(definition.table.id) {
        progress.end = Some(PassEnd::TableGone);
    } else if schema.as_ref().map(|schema| schema.revision) != definition.revision
        || schema.as_ref().is_some_and(|schema| definition.assigns_unique(schema))
    {
        progress.end = Some(PassEnd::Interrupted);
    } else {
        let is_check = definition.work == Work::Check;
        let schema = schema.map(|it| if is_check { Arc::new(it.validated_only()) } else { it });
        let codec = schema.map(RowCodec::new);
        let mut evaluation = Evaluation::new(page, &definition, codec, transaction.timestamp());
        let to = page.to.as_deref();
        walk(transaction, &definition, &page.from, to, &mut |row| evaluation.visit(&row))?;
        evaluation.write(transaction, &mut progress);
    }
    progress.put(transaction, page.phase);
    Ok(Some(progress))
}

impl<'p> Evaluation<'p> {
    fn new(
        page: &'p Page,
        definition: &'p Definition,
        codec: Option<RowCodec>,
        now: Timestamp,
    ) -> Self {
        let mut assignments = Vec::new();
        if let Work::Edit(BulkEdit::Computed { targets, .. }) = &definition.work {
            for (argument, &column) in targets.iter().enumerate() {
                assignments.push(Assignment { column, program: Program::Argument(argument) });
            }
        }
        Self {
            page,
            definition,
            codec,
            targets: assignments,
            now,
            rows_read: 0,
            bytes_read: 0,
            bytes_written: 0,
            cost: 0,
            puts: Vec::new(),
            deletions: Vec::new(),
            violations: Vec::new(),
            stopped_at: None,
        }
    }

    fn visit(&mut self, row: &Visited<'_>) -> ControlFlow<()> {
        let Some(value) = row.value else { return ControlFlow::Continue(()) };
        let bytes = self.bytes_read.max(self.bytes_written);
        if self.rows_read >= PAGE_ROWS_MAX
            || bytes >= PAGE_BYTES_MAX
            || self.cost >= PROGRAM_COST_MAX
        {
            return self.stop_at(row);
        }
        match self.evaluate(row.key, value) {
            Ok(Effect::Keep) => {}
            Ok(Effect::Put(new)) => self.stage(row, Some(&new)),
            Ok(Effect::Delete) => self.stage(row, None),
            Ok(Effect::Outdated) => return self.stop_at(row),
            Err(mut violation) => {
                let is_edit = self.definition.kind().is_edit();
                if let Some(version) = row.version.filter(|_| !is_edit) {
                    violation.message = format!("{} (in version {version})", violation.message);
                }
                for text in [&mut violation.key, &mut violation.message] {
                    *text = text.chars().take(REPORTED_CHARS_MAX).collect();
                }
                self.violations.push(*violation);
                if is_edit || self.violations.len() >= VIOLATIONS_MAX {
                    return self.stop_at(row);
                }
            }
        }
        self.rows_read += 1;
        self.cost += self.codec.as_mut().map_or(0, RowCodec::take_cost);
        self.bytes_read += row.key.len() + value.len();
        ControlFlow::Continue(())
    }

    fn stop_at(&mut self, row: &Visited<'_>) -> ControlFlow<()> {
        // An edit must find the version that is the newest by the time of the next page.
        let version = row.version.filter(|_| !self.definition.kind().is_edit());
        self.stopped_at = Some(Position { key: Bytes::copy_from_slice(row.key), version });
        ControlFlow::Break(())
    }

    fn evaluate(&mut self, key: &[u8], value: &[u8]) -> Result<Effect, Box<Violation>> {
        let definition = self.definition;
        match (&definition.work, self.codec.as_mut()) {
            (Work::Edit(BulkEdit::Computed { inputs, .. }), _) => self.look_up(key, value, inputs),
            (_, None) if definition.needs_schema() => {
                Err(violation(&Error::internal("the pass needs a typed table"), key))
            }
            (_, None) => Ok(Effect::Delete),
            (Work::Claim, Some(_)) => Ok(Effect::Keep),
            (Work::Check, Some(codec)) => codec.admit(key, value).map(|_| Effect::Keep),
            // A rewrite cannot be undone, so one unreadable row must not stop it halfway. A table
            // that may have such rows is checked first.
            (Work::Rewrite, Some(codec)) => {
                Ok(codec.rewrite_in_pass(value).ok().flatten().map_or(Effect::Keep, Effect::Put))
            }
            (Work::Edit(BulkEdit::Programs { filter, assignments, arguments }), Some(codec)) => {
                if let Some(filter) = filter
                    && !codec.matches(key, value, filter, arguments)?
                {
                    Ok(Effect::Keep)
                } else if assignments.is_empty() {
                    Ok(Effect::Delete)
                } else {
                    codec.assign(key, value, assignments, arguments).map(Effect::Put)
                }
            }
        }
    }

    /// Finds the leader's result for a row. As in PostgreSQL, a row that the statement's snapshot
    /// did not select is not examined again.
    fn look_up(
        &mut self,
        key: &[u8],
        value: &[u8],
        inputs: &[usize],
    ) -> Result<Effect, Box<Violation>> {
        let all = &self.page.computed;
        let found = all.binary_search_by(|row| <[u8]>::cmp(&row.key, key));
        let Some(computed) = found.ok().and_then(|at| all.get(at)) else { return Ok(Effect::Keep) };
        let values = self.codec.as_mut().map(|codec| codec.decode(key, value)).transpose()?;
        if Computed::guard_of(value, values.as_deref(), inputs) != computed.guard {
            return Ok(Effect::Outdated);
        }
        let encoded = computed.result.clone()?;
        if self.targets.is_empty() {
            return Ok(Effect::Delete);
        }
        match (self.codec.as_mut(), take_values(&mut Reader::new(encoded))) {
            (Some(codec), Ok(new)) => {
                codec.assign(key, value, &self.targets, &new).map(Effect::Put)
            }
            _ => Err(violation(&Error::internal("the computed values cannot be stored"), key)),
        }
    }

    /// Prepares the write of a row's new value, or of its deletion.
    fn stage(&mut self, old: &Visited<'_>, new: Option<&[u8]>) {
        let is_edit = self.definition.kind().is_edit();
        let added = old.version.filter(|_| is_edit).map(|newest| self.now.max(newest.next()));
        let raw = match added {
            Some(version) => key::version(self.definition.table.id, old.key, version),
            None => old.raw.to_vec(),
        };
        let expires_at = match self.definition.ttl {
            Some(ttl) if is_edit => Some(added.unwrap_or(self.now).saturating_add(ttl)),
            _ => old.expires_at,
        };
        self.bytes_written += old.key.len() + new.map_or(0, <[u8]>::len);
        match new {
            Some(new) => self.puts.push((raw, row::encode(new, expires_at))),
            None if added.is_some() => self.puts.push((raw, row::encode_deleted(expires_at))),
            None => self.deletions.push(Deletion { raw, bytes: old.value.map_or(0, <[u8]>::len) }),
        }
    }

    /// Writes the rows, and advances the progress past them.
    fn write(mut self, transaction: &mut Transaction<'_>, progress: &mut Progress) {
        progress.rows_read += self.rows_read as u64;
        progress.rows_changed += (self.puts.len() + self.deletions.len()) as u64;
        // A feed shows the writes in this order, and should show a row's newest version last.
        if self.definition.kind() == PassKind::Rewrite {
            self.puts.reverse();
        }
        for Deletion { raw, bytes } in self.deletions {
            transaction.delete_raw(raw, bytes);
        }
        let rest = self.page.to.clone().filter(|_| self.page.to != self.definition.range.to);
        let next = self.stopped_at.or(rest.map(|key| Position { key, version: None }));
        match next {
            _ if !self.violations.is_empty() => {
                progress.end = Some(PassEnd::Failed(self.violations));
            }
            Some(next) => progress.cursor = next,
            None => progress.end = Some(PassEnd::Done),
        }
        transaction.sweep_raw(self.puts, progress.end.is_some());
    }
}
