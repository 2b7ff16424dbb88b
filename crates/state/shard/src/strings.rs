//! The string service: Redis's commands, on strings and on all other types.
//!
//! `breccia-redis` implements the commands. The service's reads are command lists; for reads
//! such as GET and PFCOUNT, front ends read the rows directly.

use breccia_redis::batch::{self, Batch};
pub use breccia_redis::hyperloglog::sketch;
pub use breccia_redis::{apply, codec, number};
use breccia_store::Reader;
use breccia_types::{ServiceId, Timestamp};
use bytes::Bytes;

use crate::service::{ReadError, Service, ServiceContext, WriteError};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(2);

/// Redis's commands.
#[derive(Debug, Clone, Copy, Default)]
pub struct StringService;

impl Service for StringService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        if batch::is_list(&command) {
            let (reply, fuel) = Batch::decode(command)?.apply(context.transaction)?;
            *context.fuel_used += fuel;
            return Ok(codec::encode_reply(&reply));
        }
        let command = codec::decode_write(command)?;
        let reply = apply(context.transaction, &command)?;
        Ok(codec::encode_reply(&reply))
    }

    fn knows(&self, command: &Bytes) -> bool {
        codec::decode_write(command.clone()).is_ok()
    }

    fn frees_space(&self, command: &Bytes) -> bool {
        codec::frees_space(command)
    }

    fn read(&self, shard: &dyn Reader, now: Timestamp, request: Bytes) -> Result<Bytes, ReadError> {
        Ok(codec::encode_reply(&Batch::decode(request)?.read(shard, now)?))
    }
}

#[cfg(test)]
mod tests {
    use breccia_store::{Engine, MemoryEngine, Transaction};
    use breccia_types::strings::{StringReply, StringWrite};
    use breccia_types::{ShardId, Timestamp};

    use super::*;
    use crate::service::DroppedTables;

    #[test]
    fn the_service_speaks_the_format_of_the_log() {
        let shard = MemoryEngine::default().open_shard(ShardId::new(0)).unwrap();
        let mut transaction = Transaction::new(&*shard);
        transaction.begin(Timestamp::from_micros(1_000_000_000_000));
        let mut dropped = DroppedTables::default();
        let mut context = ServiceContext {
            transaction: &mut transaction,
            dropped: &mut dropped,
            fuel_used: &mut 0,
        };
        let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(b"abc"));
        let command = codec::encode_write(&StringWrite::Append { key, value });
        let reply = StringService.write(&mut context, command).unwrap();
        assert_eq!(codec::decode_reply(reply), Ok(StringReply::Integer(3)));
        let refused = StringService.write(&mut context, Bytes::from_static(b"\x01\x7f"));
        assert!(matches!(refused, Err(WriteError::Malformed { .. })));
    }
}
