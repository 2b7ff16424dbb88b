//! Visits the entries of several shards in one order, so that a limit applies to all together.

use std::ops::{ControlFlow, Range};

use breccia_store::{Bounds, StoreError};
use breccia_types::kv::Direction;

use super::source::ShardState;

/// The most entries that are read ahead in one shard.
const BATCH_ENTRIES_MAX: usize = 256;

/// Receives the position of a shard, and the raw key of one of its entries.
type OnEntry<'f> = dyn FnMut(usize, &[u8]) -> ControlFlow<()> + 'f;

/// The order in which entries are needed.
#[derive(Clone, Copy)]
pub(super) struct Merge {
    pub(super) direction: Direction,
    /// The number of entries after which the caller is likely to stop.
    pub(super) wanted: usize,
}

/// The entries of one shard that have been read ahead.
struct Stream<'r> {
    position: usize,
    state: ShardState<'r>,
    /// `None` once the last entry has been read.
    unread: Option<Bounds>,
    batch_entries: usize,
    bytes: Vec<u8>,
    /// The entries in `bytes`, with the next one last.
    entries: Vec<Range<usize>>,
}

/// Calls `on_entry` until it breaks. Without `merge`, it visits one shard after another.
pub(super) fn visit_entries(
    shards: &[ShardState<'_>],
    bounds: &Bounds,
    merge: Option<Merge>,
    on_entry: &mut OnEntry<'_>,
) -> Result<(), StoreError> {
    if let Some(merge) = merge.filter(|_| shards.len() > 1) {
        return visit_merged(shards, bounds, merge, on_entry);
    }
    let direction = merge.map_or(Direction::Forward, |merge| merge.direction);
    let mut flow = ControlFlow::Continue(());
    for (position, (shard, now)) in shards.iter().enumerate() {
        shard.visit_entries(bounds, direction, *now, &mut |raw| {
            flow = on_entry(position, raw);
            flow
        })?;
        if flow.is_break() {
            break;
        }
    }
    Ok(())
}

fn visit_merged(
    shards: &[ShardState<'_>],
    bounds: &Bounds,
    Merge { direction, wanted }: Merge,
    on_entry: &mut OnEntry<'_>,
) -> Result<(), StoreError> {
    // A second seek costs more than a few entries, so each shard reads more than its share.
    let share = wanted.div_ceil(shards.len());
    let batch_entries = (share + share / 2 + 3).min(wanted + 1).min(BATCH_ENTRIES_MAX);
    let mut streams = Vec::with_capacity(shards.len());
    for (position, &state) in shards.iter().enumerate() {
        let unread = Some(bounds.clone());
        let mut stream = Stream {
            position,
            state,
            unread,
            batch_entries,
            bytes: Vec::new(),
            entries: Vec::new(),
        };
        stream.fill(direction)?;
        streams.push(stream);
    }
    loop {
        let unfinished = streams.iter_mut().filter(|stream| !stream.entries.is_empty());
        let next = match direction {
            Direction::Forward => unfinished.min_by(|left, right| left.peek().cmp(right.peek())),
            Direction::Reverse => unfinished.max_by(|left, right| left.peek().cmp(right.peek())),
        };
        let Some(stream) = next else { return Ok(()) };
        if on_entry(stream.position, stream.peek()).is_break() {
            return Ok(());
        }
        stream.entries.pop();
        if stream.entries.is_empty() {
            stream.fill(direction)?;
        }
    }
}

impl Stream<'_> {
    fn peek(&self) -> &[u8] {
        self.entries.last().and_then(|range| self.bytes.get(range.clone())).unwrap_or_default()
    }

    fn fill(&mut self, direction: Direction) -> Result<(), StoreError> {
        let Some(mut unread) = self.unread.take() else { return Ok(()) };
        let Self { state: (shard, now), batch_entries, bytes, entries, .. } = self;
        bytes.clear();
        shard.visit_entries(&unread, direction, *now, &mut |raw| {
            if entries.is_empty() {
                entries.reserve(*batch_entries);
                bytes.reserve(*batch_entries * raw.len());
            }
            entries.push(bytes.len()..bytes.len() + raw.len());
            bytes.extend_from_slice(raw);
            if entries.len() < *batch_entries {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        if let Some(last) = entries.get(*batch_entries - 1).and_then(|it| bytes.get(it.clone())) {
            match direction {
                Direction::Forward => unread.lower = [last, &[0]].concat(),
                Direction::Reverse => unread.upper = last.to_vec(),
            }
            self.unread = Some(unread);
        }
        entries.reverse();
        *batch_entries = BATCH_ENTRIES_MAX.min(4 * *batch_entries);
        Ok(())
    }
}
