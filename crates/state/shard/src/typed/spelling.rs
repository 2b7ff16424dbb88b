//! Pads the short integers in the keys that clients send, such as the `42` in `berlin/42`.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_schema::{KeyCodec, Schema};
use breccia_types::kv::{KvWrite, Scan};
use breccia_types::reduce::KeyRange;
use breccia_types::transaction::Step;
use bytes::Bytes;

/// Converts the keys of one table to their stored form. A node does this before it checks
/// permissions or chooses a shard.
#[derive(Debug)]
pub struct Spelling(Option<Arc<Schema>>);

impl Spelling {
    /// Without a schema, all keys stay as they are.
    #[must_use]
    pub const fn new(schema: Option<Arc<Schema>>) -> Self {
        Self(schema)
    }

    /// Returns the stored form of a key.
    #[must_use]
    pub fn stored<'k>(&self, key: Cow<'k, [u8]>) -> Cow<'k, [u8]> {
        self.padded(&key).map_or(key, Cow::Owned)
    }

    /// Converts a key.
    pub fn key(&self, key: &mut Bytes) {
        if let Some(padded) = self.padded(key) {
            *key = padded.into();
        }
    }

    /// Converts all keys of a write.
    pub fn write(&self, write: &mut KvWrite) {
        match write {
            KvWrite::Put { key, .. }
            | KvWrite::Delete { key, .. }
            | KvWrite::CompareAndSet { key, .. }
            | KvWrite::Merge { key, .. } => self.key(key),
            KvWrite::DeleteRange { from, to, .. } => self.bounds(Some(from), to.as_mut()),
            KvWrite::Batch(writes) => writes.iter_mut().for_each(|write| self.write(write)),
            KvWrite::Conditional { write, .. } => self.write(write),
            KvWrite::DropTable { .. } => {}
        }
    }

    /// Converts the key of a step. An edit comes from a statement, which has built the stored key.
    pub fn step(&self, step: &mut Step) {
        match step {
            Step::Check { key, .. } => self.key(key),
            Step::Write(write) => self.write(write),
            _ => {}
        }
    }

    /// Converts the prefix and the bounds of a scan.
    #[must_use]
    pub fn scan(&self, mut scan: Scan) -> Scan {
        self.prefix(&mut scan.prefix);
        self.bounds(scan.from.as_mut(), scan.to.as_mut());
        scan
    }

    /// Converts the prefix and the bounds of a range.
    #[must_use]
    pub fn range(&self, mut range: KeyRange) -> KeyRange {
        self.prefix(&mut range.prefix);
        self.bounds(range.from.as_mut(), range.to.as_mut());
        range
    }

    fn prefix(&self, prefix: &mut Bytes) {
        if let Some(codec) = self.codec_for(prefix) {
            let padded = codec.normalize_prefix(prefix).into_owned();
            *prefix = padded.into();
        }
    }

    fn bounds(&self, from: Option<&mut Bytes>, to: Option<&mut Bytes>) {
        match (from, to) {
            // Clients express the prefix `42/` as the range up to `420`, which is not that number.
            (Some(from), Some(to))
                if from.ends_with(b"/") && from.strip_suffix(b"/") == to.strip_suffix(b"0") =>
            {
                self.key(from);
                self.before_last_byte(to);
            }
            (from, to) => from.into_iter().chain(to).for_each(|bound| self.bound(bound)),
        }
    }

    fn bound(&self, bound: &mut Bytes) {
        // A zero byte turns a key into the bound that follows it.
        if bound.last() == Some(&0) { self.before_last_byte(bound) } else { self.key(bound) }
    }

    fn before_last_byte(&self, bound: &mut Bytes) {
        if let Some((&last, key)) = bound.split_last()
            && let Some(mut padded) = self.padded(key)
        {
            padded.push(last);
            *bound = padded.into();
        }
    }

    fn padded(&self, key: &[u8]) -> Option<Vec<u8>> {
        match self.codec_for(key)?.normalize(key) {
            Cow::Borrowed(_) => None,
            Cow::Owned(padded) => Some(padded),
        }
    }

    /// Building a codec allocates, which the stored form of a key rarely needs.
    fn codec_for(&self, key: &[u8]) -> Option<KeyCodec> {
        self.0.as_deref().filter(|_| KeyCodec::may_be_short(key)).map(KeyCodec::new)
    }
}
