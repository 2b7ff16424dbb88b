//! Route methods, which respond from memory on the leader of their key.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use breccia_shard::Route;
use breccia_types::RequestError;
use bytes::Bytes;
use futures::future::FutureExt;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::Result;
use crate::isolation::Confined;
use crate::limits::CALL_TIME_MAX;
use crate::reads::panicked;
use crate::registry::{Method, Place, Registry};
use crate::wire::{Answer, Call};

/// A service's in-memory state for one shard.
pub(crate) type Memory = Arc<dyn Any + Send + Sync>;

/// The in-memory state of all services for a shard that this node leads.
pub(crate) struct Memories {
    registry: Arc<Registry>,
    kept: Mutex<BTreeMap<String, Arc<Confined<OnceCell<Memory>>>>>,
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
        let registry = &self.registry;
        registry.wait_until_open().await;
        let call = Call::decode(request.slice(1.min(request.len())..));
        let Call { service, method, request, by, trace, .. } =
            call.map_err(RequestError::internal)?;
        let name = (service.as_str(), method.as_str());
        let missing = || Answer::Failed("the leader does not have this method".to_owned());
        let (Some(opened), Some(compartment)) =
            (registry.opened(&service).cloned(), registry.isolation.compartment(name))
        else {
            return Ok(missing().encode());
        };
        let placed = registry.services.get(name.0).and_then(|it| it.place(&method, &request));
        let key = match &placed {
            Some(Ok(Place::Route { partition, .. })) => partition.as_bytes(),
            _ => &[],
        };
        let empty = || Arc::new(Confined::new(OnceCell::new(), compartment));
        let state = Arc::clone(self.kept.lock().entry(service.clone()).or_insert_with(empty));
        let function = method.clone();
        let running = registry.observe(name, trace).run_async(async move {
            let (Some(Method::Route { begin, run }), Some(state)) =
                (opened.method(&function), state.get())
            else {
                return missing();
            };
            let running = async {
                let memory = state.get_or_init(|| async { begin() }).await;
                run(Arc::clone(memory), request).await
            };
            caught(by.run_async(running)).await
        });
        let answer = registry.isolation.run_async(name, key, CALL_TIME_MAX, running).await;
        Ok(answer.or_else(|why| why.into_answer(CALL_TIME_MAX))?.encode())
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
