//! A shard's list, which names its files and their pieces.

use std::collections::HashSet;

use breccia_types::{ClusterId, ShardId};
use serde::{Deserialize, Serialize};

use crate::layout;
use crate::limits::PIECE_BYTES_MAX;

/// The files of one shard in one backup. The backup's `done` object gives the format's version.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct List {
    pub(crate) shard: ShardId,
    pub(crate) files: Vec<ListedFile>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListedFile {
    pub(crate) name: String,
    pub(crate) pieces: Vec<Piece>,
}

/// A part of a file. Its length and hash are those before encryption.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Piece {
    /// The number of the backup that sent the piece.
    pub(crate) backup: u64,
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    /// `None` in the lists of versions up to 0.4.0, which also ignore the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checked: Option<Checked>,
}

/// The last time that a piece's object was known to be intact.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Checked {
    /// The number of the backup that wrote or read the object.
    pub(crate) backup: u64,
    /// A digest of the object's length, ETag and modification time.
    pub(crate) stamp: String,
}

/// Identifies a list in its backup's folder. The length and hash are those of the stored object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListReference {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

impl List {
    /// Decodes the list of `shard` in backup `number`. An unencrypted list may be forged, so this
    /// rejects every name and length that would be unsafe to use.
    pub(crate) fn decode(bytes: &[u8], shard: ShardId, number: u64) -> Option<Self> {
        let list: Self = serde_json::from_slice(bytes).ok()?;
        let mut names = HashSet::new();
        let valid = list.shard == shard
            && (list.files.iter())
                .all(|file| layout::is_plain_name(&file.name) && names.insert(file.name.as_str()))
            && list.pieces().all(|piece| {
                layout::is_plain_name(&piece.name)
                    && piece.bytes <= PIECE_BYTES_MAX
                    && piece.backup <= number
            });
        valid.then_some(list)
    }

    pub(crate) fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.files.iter().flat_map(|file| &file.pieces)
    }
}

impl ListedFile {
    pub(crate) fn size_bytes(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.bytes).sum()
    }
}

impl Piece {
    pub(crate) fn object(&self, cluster: ClusterId) -> String {
        layout::piece(cluster, self.backup, &self.name)
    }
}
