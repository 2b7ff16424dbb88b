//! The consistency levels of reads.

use std::time::Duration;

use tonic::metadata::AsciiMetadataValue;

/// The consistency of a read, which determines the writes that it is guaranteed to see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Consistency {
    /// Sees every write that was acknowledged before the read was sent. The shard's leader serves
    /// the read, and relies on clocks running at nearly the same rate.
    #[default]
    Linearizable,
    /// Gives the same guarantee as `Linearizable` without relying on clocks. The leader contacts a
    /// majority of the replicas.
    Strict,
    /// Sees every write that was acknowledged more than `max` before the read. Any replica that has
    /// those writes can serve the read, so stale reads are spread over the replicas.
    Stale {
        /// The maximum staleness, rounded down to whole milliseconds.
        max: Duration,
    },
    /// Gives the guarantee of `Linearizable`, and also sees every transaction completely or not at
    /// all. Only SQL queries support this level; nodes reject it for other reads.
    Snapshot,
}

impl Consistency {
    /// The metadata value that requests this consistency, or `None` for the default.
    pub(crate) fn metadata(self) -> Option<AsciiMetadataValue> {
        match self {
            Self::Linearizable => None,
            Self::Strict => Some(AsciiMetadataValue::from_static("strict")),
            Self::Snapshot => Some(AsciiMetadataValue::from_static("snapshot")),
            Self::Stale { max } => format!("stale:{}", max.as_millis()).parse().ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_asked_for_as_nodes_read_it() {
        let stale = Consistency::Stale { max: Duration::from_secs(5) };
        for (consistency, asked) in [
            (Consistency::Linearizable, None),
            (Consistency::Strict, Some("strict")),
            (Consistency::Snapshot, Some("snapshot")),
            (stale, Some("stale:5000")),
        ] {
            let metadata = consistency.metadata();
            assert_eq!(metadata.as_ref().and_then(|value| value.to_str().ok()), asked);
        }
    }
}
