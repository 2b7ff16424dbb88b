//! The seal that ends a shard, and the records with which its two children begin.
//!
//! A sealed shard rejects every later command, and its applied index and timestamp stand still. All
//! replicas therefore derive the same children, however late they do so.
//!
//! ```text
//! command   version u8 = 1 | the first slot of the upper child, u16 BE
//! `sealed`  the command
//! `origin`  u32 BE: the shard under whose id scheduled calls are named; absent if it is this one
//! ```

use std::ops::RangeInclusive;

use breccia_store::{Applied, Reader, ShardBatch, StoreError, Transaction, key};
use breccia_types::{Command, Level, ServiceId, ShardId};
use bytes::Bytes;

use crate::applied;
use crate::builds::BuildState;
use crate::commit::{self, later};
use crate::passes;
use crate::service::{Service, ServiceContext, WriteError};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(8);

const VERSION: u8 = 1;
const SEALED: &[u8] = b"sealed";
const ORIGIN: &[u8] = b"origin";

/// The service that seals a shard.
#[derive(Debug, Clone, Copy, Default)]
pub struct SealService;

/// One of the two shards that result from a split.
#[derive(Debug, Clone)]
pub struct Child {
    /// The shard that was sealed.
    pub parent: ShardId,
    /// Whether the child has the lower slots of its parent.
    pub is_lower: bool,
    /// The slots of the child.
    pub slots: RangeInclusive<u16>,
}

impl Service for SealService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        let reason = || "it is not a seal".to_owned();
        decode(&command).ok_or_else(|| WriteError::Malformed { reason: reason() })?;
        context.transaction.put_own(SEALED, command.to_vec());
        Ok(Bytes::new())
    }

    fn knows(&self, command: &Bytes) -> bool {
        decode(command).is_some()
    }
}

/// The command that seals a shard. `at` becomes the first slot of the upper child.
#[must_use]
pub fn seal(at: u16) -> Command {
    let [high, low] = at.to_be_bytes();
    Command { service: SERVICE_ID, request_id: None, payload: vec![VERSION, high, low].into() }
}

fn decode(command: &[u8]) -> Option<u16> {
    match *command {
        [VERSION, high, low] => Some(u16::from_be_bytes([high, low])),
        _ => None,
    }
}

/// The slot at which a shard is sealed, if it is.
///
/// # Errors
/// Any error from reading the shard.
pub fn sealed_at(shard: &dyn Reader) -> Result<Option<u16>, StoreError> {
    let Some(stored) = shard.get(&key::own(SEALED))? else { return Ok(None) };
    let found = stored.first().copied().unwrap_or_default();
    let unknown = StoreError::UnknownFormat { what: "the seal of a shard", found, known: VERSION };
    decode(&stored).map(Some).ok_or(unknown)
}

/// The shard that first stored this shard's [scheduled calls](later), if that is another one.
///
/// # Errors
/// Any error from reading the shard.
pub fn origin(transaction: &Transaction<'_>) -> Result<Option<ShardId>, StoreError> {
    let stored = transaction.get_own(ORIGIN)?.unwrap_or_default();
    Ok(stored.first_chunk().map(|id| ShardId::new(u32::from_be_bytes(*id))))
}

impl Child {
    /// Returns the writes that turn the sealed parent's own records into the child's. `position`
    /// encodes the position after which the child's log begins.
    ///
    /// The child keeps all other records. Request ids, replies and receipts have no slot, so both
    /// children remember them until they age out.
    ///
    /// # Errors
    /// Any error from reading the parent.
    pub fn records(
        &self,
        parent: &dyn Reader,
        position: impl FnOnce(Applied) -> Bytes,
    ) -> Result<ShardBatch, StoreError> {
        let mut transaction = Transaction::new(parent);
        let sealed = applied::read_applied(parent)?;
        transaction.begin(sealed.timestamp);
        transaction.delete_own(SEALED);
        commit::keep_pending_calls(&mut transaction, &self.slots)?;
        BuildState::halve_counts(&mut transaction, self.is_lower)?;
        if !self.is_lower {
            passes::clear_counts(&mut transaction)?;
        }
        // Scheduled calls have no home slot, and any shard can run them.
        if !self.is_lower {
            later::remove_all(&mut transaction)?;
        } else if later::count(&transaction)? > 0 && origin(&transaction)?.is_none() {
            transaction.put_own(ORIGIN, self.parent.get().to_be_bytes().to_vec());
        }
        let mut batch = transaction.into_batch();
        applied::put(&mut batch, sealed, Some(&position(sealed)), [Level::SPLITS; 2]);
        Ok(batch)
    }
}
