//! Reads of the members of a Redis collection.

use breccia_api::v1;
use breccia_types::Slot;
use bytes::Bytes;

use crate::error::Error;
use crate::request::{Caller, Operation, ReadOperation, Request};
use crate::row::Cursor;

/// Reads one page of the members of a Redis collection.
#[derive(Debug, Clone)]
pub struct Members {
    pub(crate) slot: Slot,
    pub(crate) message: v1::MembersRequest,
}

/// One page of the members of a Redis collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberPage {
    /// A JSON object with `type`, `version` and `members`. Every page has the version that the
    /// collection had when the first page was read.
    pub part: Bytes,
    /// The position of the next page, or `None` on the last page.
    pub cursor: Option<Cursor>,
}

impl ReadOperation for Members {}

impl Operation for Members {
    type Answer = Option<MemberPage>;

    async fn run(self, caller: Caller) -> Result<Option<MemberPage>, Error> {
        let response = caller.read(Some(self.slot), self.message, |node, request| async move {
            node.key_value().members(request).await
        });
        let v1::MembersResponse { part, cursor } = response.await?;
        let cursor = (!cursor.is_empty()).then_some(Cursor(cursor));
        Ok(part.map(|part| MemberPage { part, cursor }))
    }
}

impl Request<Members> {
    /// Continues after the page that returned this cursor.
    pub fn after(mut self, cursor: Cursor) -> Self {
        self.operation.message.cursor = cursor.0;
        self
    }

    /// Sets the number of members to return, at most 1,000, which is the default. A page also ends
    /// at about 1 MiB, and a small collection is always returned whole.
    pub const fn limit(mut self, members: u32) -> Self {
        self.operation.message.limit = members;
        self
    }
}
