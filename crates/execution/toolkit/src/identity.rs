//! The names under which shards remember write calls, so that a retry is applied only once.

use breccia_ring::partition::Partition;
use breccia_shard::commit::CallName;
use breccia_types::id::digest;
use breccia_types::wire::Writer;
use breccia_types::{RequestError, RequestId, Slot};
use bytes::Bytes;
use tokio::time::Instant;

use crate::calls::{Caller, Calls};
use crate::limits::BRIEF_CALL_TIME_MAX;
use crate::wire::Call;

/// The bytes that distinguish a request from another one that has the same request ID by mistake.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    /// The bytes whose digest the shard stores.
    pub(crate) stored: Bytes,
    /// Other bytes for the same request, whose digest an earlier release may have stored.
    pub(crate) accepted: Option<Bytes>,
}

/// The names of a write call, one for each form of its [`Identity`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Names {
    pub(crate) stored: CallName,
    pub(crate) accepted: Option<CallName>,
}

impl Identity {
    pub(crate) const fn exactly(stored: Bytes) -> Self {
        Self { stored, accepted: None }
    }

    /// The identity of a request that has a canonical form. A shard may remember the request from a
    /// release that stored the form that it received.
    pub(crate) const fn either(canonical: Bytes, received: Bytes) -> Self {
        Self { stored: canonical, accepted: Some(received) }
    }

    /// Replaces the bytes by their digest, for an identity that many calls share.
    pub(crate) fn hashed(&self) -> Self {
        let hash = |bytes: &Bytes| Bytes::copy_from_slice(&digest(bytes));
        Self { stored: hash(&self.stored), accepted: self.accepted.as_ref().map(hash) }
    }
}

impl Calls {
    /// The identity of an encoded request, which does not depend on the order of map entries.
    pub(crate) fn identity_of(
        &self,
        method: (&str, &str),
        request: &Bytes,
        caller: Caller,
    ) -> Identity {
        match caller.id.and_then(|_| self.sorted(method, request)) {
            Some(sorted) => Identity::either(sorted, request.clone()),
            None => Identity::exactly(request.clone()),
        }
    }

    /// Returns a request with its map entries in order, or `None` if that changes nothing.
    pub(crate) fn sorted(&self, (service, method): (&str, &str), request: &[u8]) -> Option<Bytes> {
        self.registry().maps(service)?.sorted_request(method, request)
    }

    /// The names of a call. The same request ID with a different key, method or user results in
    /// different names.
    pub(crate) fn names_of(
        &self,
        method: (&str, &str),
        partition: &Partition,
        caller: Caller,
        identity: &Identity,
    ) -> Names {
        let Some(id) = caller.id else {
            // A retry after a failover must find the first attempt. The ID starts with the time,
            // because rows with ascending keys are written faster.
            let now = self.node().clock().now().as_micros().cast_unsigned();
            let id = u128::from(now) << 64 | u128::from(rand::random::<u64>());
            let name = CallName::new(RequestId::new(id.to_be_bytes()), &identity.stored);
            let is_brief = caller.within() <= BRIEF_CALL_TIME_MAX;
            return Names { stored: if is_brief { name.briefly() } else { name }, accepted: None };
        };
        let id = self.scoped(id, method, partition.as_bytes());
        let name = |bytes: &Bytes| CallName::new(id, bytes);
        Names { stored: name(&identity.stored), accepted: identity.accepted.as_ref().map(name) }
    }

    /// Derives an ID that is specific to a method, a key and this handle's user.
    pub(crate) fn scoped(
        &self,
        id: RequestId,
        (service, method): (&str, &str),
        key: &[u8],
    ) -> RequestId {
        let mut whole = id.as_bytes().to_vec();
        let mut to = Writer::new(&mut whole);
        to.put_bytes(service.as_bytes());
        to.put_bytes(method.as_bytes());
        to.put_bytes(key);
        self.by.user().into_iter().for_each(|user| to.put_bytes(user.as_bytes()));
        RequestId::new(digest(&whole))
    }

    /// Like [`Calls::write`], but a call that the shard remembers under its other name gets that
    /// response. `accepted` has the other name of each call.
    pub(crate) async fn write_named(
        &self,
        slots: &[Slot],
        (calls, accepted): (&[Call], &[Option<CallName>]),
        deadline: Instant,
    ) -> Result<Vec<Bytes>, RequestError> {
        match self.write(slots, calls, deadline).await {
            Err(RequestError::RequestIdReused) if accepted.iter().any(Option::is_some) => {}
            answers => return answers,
        }
        // The error does not say which call it concerns.
        let mut answers = Vec::with_capacity(calls.len());
        for ((call, name), slot) in calls.iter().zip(accepted).zip(slots) {
            let write = |call| async move { self.write(&[*slot], &[call], deadline).await };
            answers.extend(match Box::pin(write(call.clone())).await {
                Err(RequestError::RequestIdReused) if name.is_some() => {
                    Box::pin(write(Call { name: *name, ..call.clone() })).await?
                }
                answer => answer?,
            });
        }
        Ok(answers)
    }
}

/// Derives the ID of one of several calls that share a request ID.
pub(crate) fn numbered(id: RequestId, number: u64) -> RequestId {
    RequestId::new(digest(&[&id.as_bytes()[..], &number.to_be_bytes()].concat()))
}
