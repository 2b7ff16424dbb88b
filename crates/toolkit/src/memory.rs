//! Route methods, which respond from memory on the leader of their key.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use breccia_service::Route;
use breccia_types::RequestError;
use bytes::Bytes;
use futures::future::FutureExt;
use parking_lot::Mutex;

use crate::Result;
use crate::reads::panicked;
use crate::registry::{Method, Registry};
use crate::wire::{Answer, Call};

/// A service's in-memory state for one shard.
pub(crate) type Memory = Arc<dyn Any + Send + Sync>;

/// The in-memory state of all services for a shard that this node leads.
pub(crate) struct Memories {
    registry: Arc<Registry>,
    kept: Mutex<BTreeMap<String, Memory>>,
}

/// The first byte of a request that is safe to retry.
const REPEATABLE: u8 = 1;

/// Encodes a call, prefixed with whether it is safe to retry.
pub(crate) fn encode(call: &Call, is_repeatable: bool) -> Bytes {
    [&[u8::from(is_repeatable)], &call.encode()[..]].concat().into()
}

impl Memories {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        Self { registry, kept: Mutex::default() }
    }
}

impl Route for Memories {
    const NAME: &'static str = "service-memory";

    async fn answer(&self, request: Bytes) -> Result<Bytes, RequestError> {
        if !self.registry.is_open() {
            return Err(RequestError::ShuttingDown);
        }
        let internal =
            |error: &dyn std::fmt::Display| RequestError::Internal { reason: error.to_string() };
        let call = Call::decode(request.slice(1.min(request.len())..));
        let call = call.map_err(|error| internal(&error))?;
        let opened = self.registry.opened(&call.service);
        let method = opened.and_then(|opened| opened.method(&call.method));
        let Some(Method::Route { begin, run }) = method else {
            return Ok(Answer::Failed("the leader does not have this method".to_owned()).encode());
        };
        let memory = Arc::clone(self.kept.lock().entry(call.service).or_insert_with(|| begin()));
        Ok(caught(call.by.run_async(run(memory, call.request))).await.encode())
    }

    fn may_repeat(request: &[u8]) -> bool {
        request.first() == Some(&REPEATABLE)
    }
}

/// Awaits a user's function. A panic fails only this call.
pub(crate) async fn caught(running: impl Future<Output = Result<Bytes>>) -> Answer {
    match AssertUnwindSafe(running).catch_unwind().await {
        Ok(Ok(reply)) => Answer::Reply(reply),
        Ok(Err(status)) => Answer::Refused(status),
        Err(panic) => panicked(panic.as_ref()),
    }
}
