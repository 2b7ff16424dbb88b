//! The rank index of a large sorted set: a B-tree of counts.
//!
//! The members are divided into *buckets* of consecutive order keys. A leaf lists the start and the
//! size of some buckets, and any other node lists the start and the total size of its children. A
//! rank is the sum of the sizes before a bucket, plus a position that is counted within it.
//!
//! A set has no index until a command has had to count many members, because the index makes every
//! write slower and queues never ask for ranks. The index starts as one bucket with all members,
//! and is [built](build) by splitting buckets off its front. Its counts are exact at all times.
//!
//! ```text
//! state in the head    number of the root | number of the next new node
//! node number u64   -> count | (start | size | number of the child, or 0 in a leaf)*
//! ```

use breccia_store::collection::{Large, malformed};
use breccia_types::kv::Direction;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::continue_if;
use super::layout::{Section, suffix_of};
use super::order::{self, END, Span};
use crate::rows::{Outcome, Rows};

/// The size of a bucket that is split off. A bucket is split when it exceeds twice this size.
const BUCKET_MEMBERS: usize = 256;
/// The maximum number of entries in a node.
const FANOUT_MAX: usize = 48;
/// The number of buckets that one step of a build splits off.
const BUCKETS_PER_STEP: usize = 32;
/// The size of an encoded entry with an empty start.
const ENTRY_BYTES_MIN: usize = 3;

/// A bucket, or a child node. No member of it is below `start`, and all earlier members are.
#[derive(Debug, Clone, Default)]
struct Entry {
    start: Bytes,
    count: usize,
    child: u64,
}

/// The state of the index, which the head stores.
#[derive(Debug, Clone, Copy)]
struct Tree {
    root: u64,
    next: u64,
}

/// A range of consecutive members.
#[derive(Debug)]
pub(super) struct Bucket {
    /// A lower bound of the order keys in the bucket, and above all earlier ones.
    pub(super) start: Bytes,
    /// The number of members before the bucket.
    pub(super) rank: usize,
    pub(super) count: usize,
}

/// The member whose bucket is wanted.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'k> {
    Key(&'k [u8]),
    Rank(usize),
}

/// What has happened at an order key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Added,
    Removed,
    /// Nothing; the bucket is only to be split further.
    None,
}

/// Finds the bucket of a member. A set without an index is a single bucket.
pub(super) fn bucket_of(rows: &Rows<'_, '_>, large: &Large, target: Target<'_>) -> Outcome<Bucket> {
    let child = Tree::of(large)?.map_or(0, |tree| tree.root);
    let (mut entry, mut rank) = (Entry { start: Bytes::new(), count: large.count, child }, 0);
    while entry.child != 0 {
        let mut entries = read(rows, large, entry.child)?.into_iter();
        entry = entries.next().ok_or_else(malformed)?;
        for next in entries {
            let is_beyond = match target {
                Target::Key(key) => next.start.as_ref() > key,
                Target::Rank(wanted) => rank + entry.count > wanted,
            };
            if is_beyond {
                break;
            }
            rank += entry.count;
            entry = next;
        }
    }
    Ok(Bucket { start: entry.start, rank, count: entry.count })
}

/// Runs one step of building the index, and returns whether the index is complete.
pub(crate) fn build(rows: &mut Rows<'_, '_>, large: &mut Large) -> Outcome<bool> {
    if large.state.is_empty() {
        let mut tree = Tree { root: 1, next: 2 };
        let bucket = Entry { count: large.count, ..Entry::default() };
        tree.write(rows, large, tree.root, &[bucket])?;
        large.state = tree.encode();
    }
    update(rows, large, &[END.to_vec()], Change::None)?;
    Ok(bucket_of(rows, large, Target::Key(END))?.count <= 2 * BUCKET_MEMBERS)
}

/// Updates the index, if there is one, after the rows of order keys were written or deleted. The
/// keys must be sorted, and only a removal can have more than one.
pub(super) fn update(
    rows: &mut Rows<'_, '_>,
    large: &mut Large,
    keys: &[Vec<u8>],
    change: Change,
) -> Outcome {
    let Some(mut tree) = Tree::of(large)? else { return Ok(()) };
    let mut roots = tree.update(rows, large, tree.root, (keys, change))?;
    while roots.len() > 1 {
        let number = tree.allocate();
        roots = tree.write(rows, large, number, &roots)?;
    }
    large.state = match roots.first() {
        Some(root) => Tree { root: root.child, ..tree }.encode(),
        None => Bytes::new(),
    };
    Ok(())
}

impl Tree {
    fn of(large: &Large) -> Outcome<Option<Self>> {
        if large.state.is_empty() {
            return Ok(None);
        }
        let mut from = Reader::new(large.state.clone());
        let mut number = || from.take_varint().map_err(|_| malformed());
        Ok(Some(Self { root: number()?, next: number()? }))
    }

    fn encode(self) -> Bytes {
        let mut state = Vec::new();
        let mut to = Writer::new(&mut state);
        to.put_varint(self.root);
        to.put_varint(self.next);
        state.into()
    }

    const fn allocate(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Applies a change below a node, and returns the entries that replace the node in its parent.
    fn update(
        &mut self,
        rows: &mut Rows<'_, '_>,
        large: &Large,
        node: u64,
        (mut keys, change): (&[Vec<u8>], Change),
    ) -> Outcome<Vec<Entry>> {
        let mut entries = read(rows, large, node)?;
        while let Some(last) = keys.last() {
            let at = entries.partition_point(|entry| entry.start <= last).saturating_sub(1);
            let mut entry = entries.get(at).cloned().ok_or_else(malformed)?;
            let earlier = if at == 0 { 0 } else { keys.partition_point(|key| entry.start > key) };
            let (rest, own) = keys.split_at(earlier);
            let replacement = match (entry.child, change) {
                (1.., _) => self.update(rows, large, entry.child, (own, change))?,
                (_, Change::None) => split(rows, large, entry, BUCKETS_PER_STEP)?,
                (_, Change::Added) => {
                    entry.count += 1;
                    if entry.start > last {
                        entry.start = Bytes::copy_from_slice(last);
                    }
                    split(rows, large, entry, 1)?
                }
                (_, Change::Removed) => {
                    entry.count = entry.count.saturating_sub(own.len());
                    Vec::from_iter((entry.count > 0).then_some(entry))
                }
            };
            entries.splice(at..=at, replacement);
            keys = rest;
        }
        self.write(rows, large, node, &entries)
    }

    /// Stores the entries of a node, in several nodes if they are too many. Returns the entries
    /// that describe those nodes.
    fn write(
        &mut self,
        rows: &mut Rows<'_, '_>,
        large: &Large,
        node: u64,
        entries: &[Entry],
    ) -> Outcome<Vec<Entry>> {
        if entries.is_empty() {
            return rows.delete_member_row(node_key(rows, large, node), 0).map(|()| Vec::new());
        }
        let mut parents = Vec::new();
        for part in entries.chunks(entries.len().div_ceil(entries.len().div_ceil(FANOUT_MAX))) {
            let child = if parents.is_empty() { node } else { self.allocate() };
            let mut value = Vec::new();
            Writer::new(&mut value).put_many(part, |to, entry| {
                to.put_bytes(&entry.start);
                to.put_count(entry.count);
                to.put_varint(entry.child);
            });
            rows.put_member_row(node_key(rows, large, child), &value)?;
            let start = part.first().map(|first| first.start.clone()).unwrap_or_default();
            parents.push(Entry { start, count: part.iter().map(|it| it.count).sum(), child });
        }
        Ok(parents)
    }
}

/// Splits up to `most` buckets off the front of a bucket that is too large.
fn split(rows: &Rows<'_, '_>, large: &Large, mut rest: Entry, most: usize) -> Outcome<Vec<Entry>> {
    let mut buckets = Vec::new();
    if rest.count > 2 * BUCKET_MEMBERS {
        let span = Span { lower: rest.start.to_vec(), upper: END.to_vec() };
        let mut seen = 0;
        rows.walk_member_rows(&order::bounds(rows, large, &span), Direction::Forward, |raw| {
            if seen == BUCKET_MEMBERS {
                let next = Bytes::copy_from_slice(suffix_of(raw));
                let start = std::mem::replace(&mut rest.start, next);
                buckets.push(Entry { start, count: seen, child: 0 });
                (rest.count, seen) = (rest.count - seen, 0);
            }
            seen += 1;
            continue_if(buckets.len() < most && rest.count > 2 * BUCKET_MEMBERS)
        })?;
    }
    buckets.push(rest);
    Ok(buckets)
}

fn node_key(rows: &Rows<'_, '_>, large: &Large, node: u64) -> Vec<u8> {
    rows.place(large).key(Section::Ranks, &[&node.to_be_bytes()])
}

fn read(rows: &Rows<'_, '_>, large: &Large, node: u64) -> Outcome<Vec<Entry>> {
    let value = rows.get_member_row(&node_key(rows, large, node))?.ok_or_else(malformed)?;
    let take = |from: &mut Reader| -> Result<Entry, DecodeError> {
        let (start, count) = (from.take_bytes()?, from.take_number()?);
        Ok(Entry { start, count, child: from.take_varint()? })
    };
    Ok(Reader::new(value).take_many(ENTRY_BYTES_MIN, take).map_err(|_| malformed())?)
}
