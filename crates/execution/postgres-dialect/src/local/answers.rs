//! The reads of one execution, each of which is requested once.

use std::collections::HashMap;
use std::sync::Arc;

use breccia_postgres_values::{Result, Value};

use super::machine::{at, write_key};
use super::memory::{Key, address};
use crate::reading::{Access, BYTES_MAX, Condition, ROWS_MAX, Read};

/// The factor by which a limit grows if its rows did not suffice.
const LIMIT_GROWTH: usize = 4;
/// The size of the conditions that an execution may compute. Each lookup copies any list or text.
const CONDITION_BYTES_MAX: usize = 8 * BYTES_MAX;

/// The index of an execution's reads, and the changes to them that the current pass asks for.
#[derive(Default)]
pub(super) struct Requests {
    /// How often the pass has lacked rows.
    pub(super) misses: usize,
    /// The reads of fixed scans, of which there are few, by the address of their access.
    fixed: Vec<(usize, usize)>,
    others: HashMap<Key, usize>,
    count: usize,
    condition_bytes: usize,
    added: Vec<Read>,
    extended: Vec<usize>,
}

impl Requests {
    pub(super) fn fixed(&self, access: &Access) -> Option<usize> {
        let found = self.fixed.iter().find(|(own, _)| *own == address(access));
        found.map(|(_, position)| *position)
    }

    /// Returns the position of a read, which is added unless an equal one exists.
    pub(super) fn add(
        &mut self,
        access: &Arc<Access>,
        condition: Condition,
        limit: Option<usize>,
        is_fixed: bool,
    ) -> Result<usize> {
        let mut position = self.count;
        if is_fixed {
            self.fixed.push((address(&**access), position));
        } else {
            let mut key = Key::with_capacity(32);
            key.extend(address(&**access).to_ne_bytes());
            write_condition(&condition, access, &mut key)?;
            self.condition_bytes += key.len();
            position = *self.others.entry(key).or_insert(position);
        }
        if position == self.count {
            self.count += 1;
            self.added.push(Read { access: Arc::clone(access), condition, limit, found: None });
        }
        Ok(position)
    }

    /// Asks for more rows than the limit of a read has allowed.
    pub(super) fn extend(&mut self, position: usize) {
        self.misses += 1;
        self.extended.push(position);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn is_excessive(&self) -> bool {
        self.count > ROWS_MAX || self.condition_bytes > CONDITION_BYTES_MAX
    }

    /// Ends a pass, and applies its changes to the reads.
    pub(super) fn apply(&mut self, reads: &mut Vec<Read>) {
        self.misses = 0;
        for position in self.extended.drain(..) {
            if let Some(read) = reads.get_mut(position)
                && read.found.take().is_some()
            {
                read.limit = read.limit.map(|limit| (limit * LIMIT_GROWTH).min(ROWS_MAX + 1));
            }
        }
        if reads.is_empty() {
            std::mem::swap(reads, &mut self.added);
        }
        reads.append(&mut self.added);
    }
}

/// Appends bytes that tell the condition from the others of the same access.
fn write_condition(condition: &Condition, access: &Access, key: &mut Key) -> Result<()> {
    let (tag, number, values): (u8, usize, &[Value]) = match condition {
        Condition::All(parts) => (0, parts.len(), &[]),
        Condition::Any(parts) => (1, parts.len(), &[]),
        Condition::IsNull(column) => (2, *column, &[]),
        Condition::IsNotNull(column) => (3, *column, &[]),
        Condition::Like { column, pattern } => (4, *column, &[Value::Text(Arc::clone(pattern))]),
        Condition::In { column, values } => (5, *column, values),
        Condition::Compare { column, comparison, value } => {
            (6 + *comparison as u8, *column, std::slice::from_ref(value))
        }
    };
    key.push(tag);
    key.extend(number.to_ne_bytes());
    key.extend(values.len().to_ne_bytes());
    for value in values {
        write_key(value, at(&access.table.columns, number)?.ty, key)?;
    }
    if let Condition::All(parts) | Condition::Any(parts) = condition {
        parts.iter().try_for_each(|part| write_condition(part, access, key))?;
    }
    Ok(())
}
