//! The `done` object, which makes a backup complete.

use std::ops::RangeInclusive;
use std::time::Duration;

use breccia_types::id::SLOT_COUNT;
use breccia_types::{ClusterId, Level, ShardId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::limits::FORMAT;
use crate::list::ListReference;
use crate::{Damage, Error, Key, ShardSummary, Summary, hashes, layout};

/// What a later backup stores in place of `done`, so that a late coordinator cannot create it.
pub(crate) const ABANDONED: &[u8] = b"abandoned\n";

/// The first line of a `done` object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Done {
    pub(crate) format: u32,
    pub(crate) cluster: String,
    pub(crate) number: u64,
    pub(crate) attempt: String,
    pub(crate) taken_at_micros: Timestamp,
    pub(crate) level: Level,
    pub(crate) version: String,
    pub(crate) key_fingerprint: Option<String>,
    pub(crate) writes_held_micros: u64,
    pub(crate) size_bytes: u64,
    pub(crate) new_bytes: u64,
    pub(crate) shards: Vec<DoneShard>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DoneShard {
    pub(crate) id: ShardId,
    pub(crate) slots: Option<RangeInclusive<u16>>,
    pub(crate) size_bytes: u64,
    pub(crate) new_bytes: u64,
    pub(crate) list: ListReference,
    #[serde(default, with = "hex", skip_serializing_if = "Vec::is_empty")]
    pub(crate) finishes: Vec<u8>,
}

/// A `done` object whose checksum is correct, but which anyone could have written.
#[derive(Debug)]
pub(crate) struct Unauthenticated {
    pub(crate) done: Done,
    json: String,
    code: String,
}

#[derive(Deserialize)]
struct Versioned {
    format: u32,
}

impl Done {
    pub(crate) fn encode(&self, key: Option<&Key>) -> Result<Vec<u8>, Error> {
        let json = serde_json::to_string(self).map_err(Error::internal)?;
        let code = key.map_or_else(|| "none".to_owned(), |key| key.sign(&json));
        Ok(format!("{json}\n{}\n{code}\n", hashes::sha256(json.as_bytes())).into_bytes())
    }

    /// Decodes the object that was found under the name for `cluster` and `number`.
    pub(crate) fn decode(
        bytes: &[u8],
        cluster: ClusterId,
        number: u64,
    ) -> Result<Unauthenticated, Error> {
        let altered = || Error::damaged(&layout::done(cluster, number), Damage::Altered, None);
        let first = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let Versioned { format } = serde_json::from_slice(first).map_err(|_| altered())?;
        if format > FORMAT {
            return Err(Error::NewerFormat { number, format });
        }
        let text = str::from_utf8(bytes).map_err(|_| altered())?;
        let [json, checksum, code, ""] = *text.splitn(4, '\n').collect::<Vec<_>>() else {
            return Err(altered());
        };
        let done: Self = serde_json::from_str(json).map_err(|_| altered())?;
        let valid = checksum == hashes::sha256(json.as_bytes())
            && (done.format, done.number) == (FORMAT, number)
            && done.cluster == cluster.to_string()
            && done.check_shards().is_ok();
        if !valid {
            return Err(altered());
        }
        Ok(Unauthenticated { done, json: json.to_owned(), code: code.to_owned() })
    }

    /// Checks that the shards are sorted, include the meta shard, and have every slot once.
    pub(crate) fn check_shards(&self) -> Result<(), &'static str> {
        if !self.shards.is_sorted_by(|a, b| a.id < b.id) {
            return Err("a shard appears twice");
        }
        if !self.shards.iter().all(|shard| layout::is_plain_name(&shard.list.name)) {
            return Err("a shard's list has an invalid name");
        }
        let Some((DoneShard { id: ShardId::META, slots: None, .. }, others)) =
            self.shards.split_last()
        else {
            return Err("the meta shard is missing or has slots");
        };
        let mut ranges: Vec<_> = others.iter().map(|shard| shard.slots.as_ref()).collect();
        ranges.sort_by_key(|slots| slots.map(|slots| *slots.start()));
        let end = ranges.into_iter().try_fold(0, |next: u16, slots| {
            slots.filter(|slots| *slots.start() == next && !slots.is_empty())?.end().checked_add(1)
        });
        if end == Some(SLOT_COUNT) { Ok(()) } else { Err("the shards do not have every slot once") }
    }

    pub(crate) fn summary(&self, cluster: ClusterId) -> Summary {
        let shards = self.shards.iter().map(|shard| ShardSummary {
            id: shard.id,
            slots: shard.slots.clone(),
            size_bytes: shard.size_bytes,
            new_bytes: shard.new_bytes,
            finishes: shard.finishes.clone(),
        });
        Summary {
            cluster,
            number: self.number,
            taken_at: self.taken_at_micros,
            level: self.level,
            version: self.version.clone(),
            key_fingerprint: self.key_fingerprint.clone(),
            writes_held: Duration::from_micros(self.writes_held_micros),
            size_bytes: self.size_bytes,
            new_bytes: self.new_bytes,
            shards: shards.collect(),
        }
    }
}

impl Unauthenticated {
    /// Checks the object against the reader's key. The reader's setting, and never the object,
    /// decides whether authentication is required.
    pub(crate) fn authenticate(self, cluster: ClusterId, key: Option<&Key>) -> Result<Done, Error> {
        let number = self.done.number;
        match (self.done.key_fingerprint.clone(), key) {
            (None, None) => Ok(self.done),
            (None, Some(_)) => Err(Error::NotEncrypted { number }),
            (Some(needed), None) => Err(Error::KeyRequired { number, needed }),
            (Some(needed), Some(key)) if needed != key.fingerprint() => {
                Err(Error::WrongKey { number, needed, given: key.fingerprint() })
            }
            (Some(_), Some(key)) if key.has_signed(&self.json, &self.code) => Ok(self.done),
            (Some(_), Some(_)) => {
                Err(Error::damaged(&layout::done(cluster, number), Damage::Altered, None))
            }
        }
    }
}
