//! Multi-gets. One node reads all keys of a message, so that their rows are of one snapshot.

use breccia_api::{TABLE_ID_METADATA, v1};
use breccia_types::limits::MULTI_GET_KEYS_MAX;
use breccia_types::{RequestError, Slot};
use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::Instant;
use tonic::Response;

use crate::error::Error;
use crate::request::{Caller, Operation, ReadOperation};
use crate::row::Row;

/// The maximum number of keys in one message.
const PART_KEYS_MAX: usize = 10_000;
/// The total size of keys at which a message is full.
const PART_BYTES_MAX: usize = 8 << 20;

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
        if self.keys.len() > MULTI_GET_KEYS_MAX {
            return Err(Error::refused(&RequestError::TooManyKeys { keys: self.keys.len() }));
        }
        let parts = split(self.keys);
        let responses = read_from_one_table(&parts, &caller, &self.table).await?;
        let entries = responses.into_iter().flat_map(|response| response.entries);
        Ok(entries.map(|found| found.row.map(Row::from)).collect())
    }
}

/// Reads all parts, and reads them again if the table was replaced between two of them.
async fn read_from_one_table(
    parts: &[Part],
    caller: &Caller,
    table: &str,
) -> Result<Vec<PartResponse>, Error> {
    let (begun, deadline) = (Instant::now(), caller.reading(None).deadline);
    let mut attempt = caller.clone();
    loop {
        let responses = try_join_all(parts.iter().map(|part| part.read(&attempt, table))).await?;
        let mut ids = responses.iter().map(|response| response.table_id);
        if ids.next().is_none_or(|first| ids.all(|id| id == first)) {
            return Ok(responses);
        }
        let left = deadline.checked_sub(begun.elapsed());
        attempt = caller.within(left.ok_or(Error::DeadlineExceeded { deadline, last: None })?);
    }
}

/// The rows of one message, in the order of its keys.
struct PartResponse {
    entries: Vec<v1::GetResponse>,
    table_id: Option<u32>,
}

/// The keys of one message.
#[derive(Debug, PartialEq, Eq)]
struct Part {
    /// The slot of the first key.
    slot: Slot,
    keys: Vec<Bytes>,
    bytes: usize,
}

impl Part {
    const fn new(slot: Slot) -> Self {
        Self { slot, keys: Vec::new(), bytes: 0 }
    }

    fn push(&mut self, key: Bytes) {
        self.bytes += key.len();
        self.keys.push(key);
    }

    fn is_full(&self) -> bool {
        self.keys.len() >= PART_KEYS_MAX || self.bytes >= PART_BYTES_MAX
    }

    async fn read(&self, caller: &Caller, table: &str) -> Result<PartResponse, Error> {
        let message = v1::MultiGetRequest { table: table.to_owned(), keys: self.keys.clone() };
        let reading = caller.read(Some(self.slot), message, |node, request| async move {
            let response = node.key_value().multi_get(request).await?;
            let id = response.metadata().get(TABLE_ID_METADATA);
            let table_id = id.and_then(|id| id.to_str().ok()?.parse().ok());
            Ok(Response::new(PartResponse { entries: response.into_inner().entries, table_id }))
        });
        let response = reading.await?;
        if response.entries.len() != self.keys.len() {
            return Err(Error::Unreadable { what: "a multi-get with the wrong number of rows" });
        }
        Ok(response)
    }
}

/// Divides keys into messages.
fn split(keys: Vec<(Slot, Bytes)>) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    for (slot, key) in keys {
        match parts.last_mut().filter(|part| !part.is_full()) {
            Some(part) => part.push(key),
            None => parts.push_mut(Part::new(slot)).push(key),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(raw: u16) -> Slot {
        Slot::new(raw).expect("a slot")
    }

    #[test]
    fn a_message_ends_before_it_has_too_many_keys_or_bytes() {
        let count = |keys: Vec<Bytes>| {
            let keys = keys.into_iter().map(|key| (slot(0), key)).collect();
            let parts = split(keys);
            (parts.len(), parts.iter().map(|part| part.keys.len()).sum::<usize>())
        };
        assert_eq!(count(vec![Bytes::new(); PART_KEYS_MAX * 2 + 1]), (3, PART_KEYS_MAX * 2 + 1));
        let long = Bytes::from(vec![0; PART_BYTES_MAX / 2]);
        assert_eq!(count(vec![long; 5]), (3, 5));
        assert_eq!(count(Vec::new()), (0, 0));
    }
}
