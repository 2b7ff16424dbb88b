//! The key ranges in which a join has found all the rows that it can match.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use breccia_lookup::limits::LOOKUP_ENTRIES_MIN;
use breccia_shard::reduce::{ReduceError, Rows};
use breccia_types::ShardId;
use breccia_types::reduce::KeyRange;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Stage;
use crate::limits::{LOOKUP_ENTRIES_MAX, SCANNED_ROWS_PER_SEEK};
use crate::lookup::Choice;
use crate::ranges::KeySet;

/// The bounds of the ranges in one shard, in Base64.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Sought(Arc<[(String, Option<String>)]>);

/// The ranges of each shard that has any.
pub(super) type Shares = Arc<BTreeMap<ShardId, Sought>>;

impl Sought {
    fn of(ranges: &[&KeyRange]) -> Self {
        let encode = |key: &[u8]| BASE64_STANDARD.encode(key);
        let bounds = ranges.iter().map(|KeyRange { from, to, .. }| {
            (encode(from.as_deref().unwrap_or_default()), to.as_deref().map(encode))
        });
        Self(bounds.collect())
    }

    fn keys(&self) -> Option<KeySet> {
        let decode = |key: &String| BASE64_STANDARD.decode(key).map(Bytes::from);
        let ranges = self.0.iter().map(|(from, to)| {
            Some(KeySet::between(decode(from).ok()?, to.as_ref().map(decode).transpose().ok()?))
        });
        ranges.collect::<Option<Vec<_>>>().map(KeySet::any)
    }

    /// Returns the ranges within the keys of the request, or `None` if they have so many rows that
    /// the shard should scan its cached columns instead.
    pub(super) fn ranges(&self, rows: &mut Rows<'_>) -> Result<Option<Vec<KeyRange>>, ReduceError> {
        let permitted = rows.keys();
        let Some(keys) = self.keys().map(|it| it.and(&KeySet::of(&permitted))) else {
            return Ok(None);
        };
        let ranges = keys.ranges();
        if keys.are_single_keys() {
            return Ok(Some(ranges));
        }
        let scanned = usize::try_from(rows.estimated_rows()).unwrap_or(usize::MAX);
        let mut left =
            (scanned / SCANNED_ROWS_PER_SEEK).clamp(LOOKUP_ENTRIES_MIN, LOOKUP_ENTRIES_MAX);
        rows.without_counting(|rows| {
            ranges.iter().try_for_each(|range| {
                rows.visit_range(range, |_| {
                    left = left.saturating_sub(1);
                    Ok(if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
                })
            })
        })?;
        rows.set_keys(&permitted);
        Ok((left > 0).then_some(ranges))
    }
}

impl Stage {
    /// The same stage, which asks only these shards, and needs only these ranges of each.
    pub(crate) fn seeking(mut self, shares: &BTreeMap<ShardId, Vec<&KeyRange>>) -> Self {
        let shares = shares.iter().map(|(shard, ranges)| (*shard, Sought::of(ranges)));
        self.shares = Some(Arc::new(shares.collect()));
        self
    }

    /// The same stage, which may use these indexes.
    pub(crate) fn with_choice(mut self, choice: Choice) -> Self {
        self.request.lookup = Some(Box::new(choice));
        self
    }

    /// Whether each shard needs a request of its own.
    pub(crate) const fn is_seeking(&self) -> bool {
        self.shares.is_some()
    }

    pub(crate) fn asks(&self, shard: ShardId) -> bool {
        self.shares.as_ref().is_none_or(|shares| shares.contains_key(&shard))
    }

    /// The request for one shard, or for all.
    pub(crate) fn for_shard(&self, shard: Option<ShardId>) -> Cow<'_, Self> {
        let mut stage = Cow::Borrowed(self);
        if let Some((shares, shard)) = self.shares.as_ref().zip(shard) {
            stage.to_mut().request.sought = shares.get(&shard).cloned();
        }
        stage
    }
}
