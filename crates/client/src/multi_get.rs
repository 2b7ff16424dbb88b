//! Multi-gets. One node reads all keys, so that their rows are of one snapshot.

use breccia_api::v1;
use breccia_types::limits::{MULTI_GET_BYTES_MAX, MULTI_GET_KEYS_MAX};
use breccia_types::{RequestError, Slot};
use bytes::Bytes;

use crate::error::Error;
use crate::request::{Caller, Operation, ReadOperation};
use crate::row::Row;

/// Reads many rows. Returns one entry per key, in the order of the keys.
#[derive(Debug, Clone)]
pub struct MultiGet {
    pub(crate) table: String,
    pub(crate) keys: Vec<(Slot, Bytes)>,
}

impl ReadOperation for MultiGet {}

impl Operation for MultiGet {
    type Answer = Vec<Option<Row>>;

    async fn run(self, caller: Caller) -> Result<Vec<Option<Row>>, Error> {
        let count = self.keys.len();
        if count > MULTI_GET_KEYS_MAX {
            return Err(Error::refused(&RequestError::TooManyKeys { keys: count }));
        }
        let Some(&(slot, _)) = self.keys.first() else { return Ok(Vec::new()) };
        let keys: Vec<_> = self.keys.into_iter().map(|(_, key)| key).collect();
        if keys.iter().map(Bytes::len).sum::<usize>() > MULTI_GET_BYTES_MAX {
            let reason = format!("they exceed {} MiB; pass fewer", MULTI_GET_BYTES_MAX >> 20);
            return Err(Error::refused(&RequestError::InvalidArgument {
                argument: "keys",
                reason,
            }));
        }
        let message = v1::MultiGetRequest { table: self.table, keys };
        let reading = caller.read(Some(slot), message, |node, request| async move {
            node.key_value().multi_get(request).await
        });
        let entries = reading.await?.entries;
        if entries.len() != count {
            return Err(Error::Unreadable { what: "a multi-get with the wrong number of rows" });
        }
        Ok(entries.into_iter().map(|found| found.row.map(Row::from)).collect())
    }
}
