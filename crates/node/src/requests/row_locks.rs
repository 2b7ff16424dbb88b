//! Serves the calls by which open transactions lock rows at a shard's leader.

use breccia_router::{Consistency, LocalError};
use breccia_shard::kv::codec::encode_read_reply;
use breccia_types::read::{KvRead, ReadOperation};
use breccia_types::{Retention, ShardId, TableView};
use bytes::Bytes;

use super::local::{LocalExecutor, malformed, not_run};
use super::memory::reply_bytes;
use crate::storage::row_locks::Call;

impl LocalExecutor {
    pub(super) async fn serve_lock_call(
        &self,
        shard: ShardId,
        request: Bytes,
    ) -> Result<Bytes, LocalError> {
        let failed = |error| not_run(shard, error, self.health.is_closing());
        let call = match Call::decode(request).map_err(malformed)? {
            Call::Lock(call) => call,
            Call::Release { owner, token, numbers } => {
                let released = self.get(shard)?.release_rows(owner, token, numbers.as_deref());
                let was_intact = released.map_err(failed)?;
                return Ok(Bytes::from_static(if was_intact { &[1] } else { &[] }));
            }
        };
        let found = self.readable(shard, Consistency::Linearizable).await?;
        found.data.check_table(call.table.id)?;
        let Some(mut granted) = found.lock_rows(&call).await.map_err(failed)? else {
            return Ok(Bytes::new());
        };
        if call.reads && !granted.wants.is_empty() {
            let wants = call.wants.iter().take(granted.wants.len());
            let operation = match &*Vec::from_iter(wants.filter_map(|it| it.target.key().cloned()))
            {
                [key] => ReadOperation::Get { key: key.clone(), as_of: None },
                keys => ReadOperation::MultiGet { keys: keys.to_vec() },
            };
            let retention = Retention::default();
            let table = TableView { id: call.table.id, kind: call.table.kind, retention };
            let read = KvRead { table, operation };
            let rows = || self.read_rows(shard, &read, Consistency::Linearizable);
            granted.rows =
                self.read_limits.respond(shard, rows, reply_bytes, encode_read_reply).await?;
        }
        Ok(granted.encode())
    }
}
