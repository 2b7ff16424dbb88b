//! Writes of one row.

use std::time::Duration;

use breccia_api::v1;
use breccia_types::kv::Expiry;
use breccia_types::{Slot, Timestamp};

use crate::error::Error;
use crate::request::{Caller, Operation, Request, WriteOperation};
use crate::row::Swap;

/// Writes a row, or a version of a row. Returns the timestamp of the write, which is the version in
/// a versioned table.
#[derive(Debug, Clone)]
pub struct Put {
    pub(crate) slot: Slot,
    pub(crate) message: v1::PutRequest,
}

impl WriteOperation for Put {}

impl Operation for Put {
    type Answer = Timestamp;

    async fn run(self, caller: Caller) -> Result<Timestamp, Error> {
        let message = |request_id| v1::PutRequest { request_id, ..self.message };
        let response = caller.write::<_, v1::PutResponse>(
            Some(self.slot),
            "/breccia.v1.KeyValue/Put",
            message,
        );
        response.await.map(|response| Timestamp::from_micros(response.version_micros))
    }
}

impl Request<Put> {
    /// Sets the row's time to live, rounded up to whole milliseconds. The default is the table's
    /// time to live. Plain tables only.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.expiry(Expiry::After(ttl))
    }

    /// Sets when the row expires. By default, the table's time to live applies. Plain tables only.
    pub fn expiry(mut self, expiry: Expiry) -> Self {
        self.operation.message.expiry = Some(expiry.into());
        self
    }

    /// Sets the timestamp of the version in a versioned table. The default is the current time. A
    /// second write with the same timestamp replaces the first.
    pub const fn version(mut self, instant: Timestamp) -> Self {
        self.operation.message.version_micros = Some(instant.as_micros());
        self
    }
}

/// Deletes a row. Returns whether the row existed.
#[derive(Debug, Clone)]
pub struct Delete {
    pub(crate) slot: Slot,
    pub(crate) message: v1::DeleteRequest,
}

impl WriteOperation for Delete {}

impl Operation for Delete {
    type Answer = bool;

    async fn run(self, caller: Caller) -> Result<bool, Error> {
        let message = |request_id| v1::DeleteRequest { request_id, ..self.message };
        let response = caller.write::<_, v1::DeleteResponse>(
            Some(self.slot),
            "/breccia.v1.KeyValue/Delete",
            message,
        );
        response.await.map(|response| response.existed)
    }
}

impl Request<Delete> {
    /// Sets the timestamp from which the row is deleted in a versioned table. The default is the
    /// current time.
    pub const fn version(mut self, instant: Timestamp) -> Self {
        self.operation.message.version_micros = Some(instant.as_micros());
        self
    }
}

/// Writes a row if it has the expected value. Returns the outcome.
#[derive(Debug, Clone)]
pub struct CompareAndSet {
    pub(crate) slot: Slot,
    pub(crate) message: v1::CompareAndSetRequest,
}

impl WriteOperation for CompareAndSet {}

impl Operation for CompareAndSet {
    type Answer = Swap;

    async fn run(self, caller: Caller) -> Result<Swap, Error> {
        let message = |request_id| v1::CompareAndSetRequest { request_id, ..self.message };
        let response = caller.write::<_, v1::CompareAndSetResponse>(
            Some(self.slot),
            "/breccia.v1.KeyValue/CompareAndSet",
            message,
        );
        response.await.map(Swap::from)
    }
}

impl Request<CompareAndSet> {
    /// Sets the row's time to live, rounded up to whole milliseconds. The default is the table's
    /// time to live. Plain tables only.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.expiry(Expiry::After(ttl))
    }

    /// Sets when the row expires. By default, the table's time to live applies. Plain tables only.
    pub fn expiry(mut self, expiry: Expiry) -> Self {
        self.operation.message.expiry = Some(expiry.into());
        self
    }
}

/// Merges an operand into a row of a monoid table. Returns the timestamp of the merge.
#[derive(Debug, Clone)]
pub struct Merge {
    pub(crate) slot: Slot,
    pub(crate) message: v1::MergeRequest,
}

impl WriteOperation for Merge {}

impl Operation for Merge {
    type Answer = Timestamp;

    async fn run(self, caller: Caller) -> Result<Timestamp, Error> {
        let message = |request_id| v1::MergeRequest { request_id, ..self.message };
        let response = caller.write::<_, v1::MergeResponse>(
            Some(self.slot),
            "/breccia.v1.KeyValue/Merge",
            message,
        );
        response.await.map(|response| Timestamp::from_micros(response.version_micros))
    }
}
