//! Ranges of the raw keys of index entries.

use breccia_shard::entries::bounds_of_prefix;
use breccia_store::Bounds;
use serde::{Deserialize, Serialize};

/// The raw keys from `lower`, included, to `upper`, excluded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Span {
    #[serde(with = "as_base64")]
    pub(super) lower: Vec<u8>,
    #[serde(with = "as_base64")]
    pub(super) upper: Vec<u8>,
}

impl Span {
    pub(super) fn of_prefix(prefix: Vec<u8>) -> Self {
        bounds_of_prefix(prefix).into()
    }

    /// The keys that are in both spans, if there are any.
    pub(super) fn and(&self, other: &Self) -> Option<Self> {
        let lower = std::cmp::max(&self.lower, &other.lower);
        let upper = std::cmp::min(&self.upper, &other.upper);
        (lower < upper).then(|| Self { lower: lower.clone(), upper: upper.clone() })
    }

    /// The parts of `spans` that lie within this span.
    pub(super) fn clip(&self, spans: &[Self]) -> Vec<Self> {
        spans.iter().filter_map(|span| span.and(self)).collect()
    }
}

impl From<Bounds> for Span {
    fn from(Bounds { lower, upper }: Bounds) -> Self {
        Self { lower, upper }
    }
}

/// Sorts spans, and joins those that overlap or touch.
pub(super) fn merged(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_unstable();
    spans.dedup_by(|next, last| {
        let touches = next.lower <= last.upper;
        if touches && next.upper > last.upper {
            last.upper = std::mem::take(&mut next.upper);
        }
        touches
    });
    spans
}

/// Serializes bytes as text, which is shorter in JSON than an array of numbers.
pub(super) mod as_base64 {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map_err(D::Error::custom)
    }
}
