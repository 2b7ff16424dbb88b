//! Read methods, which run on any replica that the caller's consistency allows.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use breccia_shard::executor::Executor;
use breccia_shard::reduce::Stop;
use breccia_shard::{DroppedTables, ReadError, Service, ServiceContext, WriteError};
use breccia_store::Reader;
use breccia_types::{RequestError, ServiceId, Timestamp};
use bytes::Bytes;

use crate::limits::READ_TIME_MAX;
use crate::registry::{Method, Place, Registry};
use crate::snapshot::Snapshot;
use crate::view::{Failure, Scope};
use crate::wire::{Answer, Call};

/// The service ID under which nodes send each other calls to read methods.
pub(crate) const SERVICE_ID: ServiceId = ServiceId::new(6);

/// Serves calls to read methods.
pub(crate) struct Reads(pub(crate) Arc<Registry>);

impl Service for Reads {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(&self, _: &mut ServiceContext<'_, '_>, _: Bytes) -> Result<Bytes, WriteError> {
        Err(WriteError::Malformed {
            reason: "the service for read methods does not accept writes".to_owned(),
        })
    }

    fn check_ready(&self) -> Result<(), &'static str> {
        self.0.is_open().then_some(()).ok_or("the node is still opening its services")
    }

    fn knows(&self, _command: &Bytes) -> bool {
        false
    }

    fn executor(&self, request: &Bytes) -> Option<Executor> {
        let Call { service, method, .. } = Call::decode(request.clone()).ok()?;
        Some(self.0.executor(service, method, READ_TIME_MAX))
    }

    fn read_undropped(
        &self,
        shard: &dyn Reader,
        dropped: DroppedTables,
        now: Timestamp,
        request: Bytes,
    ) -> Result<Bytes, ReadError> {
        let call = Call::decode(request)?;
        let unknown = || ReadError::Refused(unknown(&call.service, &call.method));
        let opened = self.0.opened(&call.service).ok_or_else(unknown)?;
        let Some(Method::Read { run }) = opened.method(&call.method) else {
            return Err(unknown());
        };
        let service = self.0.services.get(call.service.as_str());
        let placed = service.and_then(|service| service.place(&call.method, &call.request));
        let partition = match placed.ok_or_else(unknown)? {
            Ok(Place::Read(partition)) => partition,
            Ok(_) => return Err(unknown()),
            Err(status) => return Ok(Answer::Refused(status).encode()),
        };
        let scope = Scope::Partition(partition.as_bytes().to_vec());
        let stop = Stop { deadline: Instant::now() + READ_TIME_MAX, is_given_up: Arc::default() };
        let view = Snapshot::new((shard, dropped), now, scope).until(&stop);
        let observed = self.0.observe((&call.service, &call.method), call.trace);
        let answer = self.0.isolation.run_read(&call, partition.as_bytes(), READ_TIME_MAX, || {
            observed.run(|| call.by.run(|| caught(|| run(&view, call.request.clone()))))
        });
        match view.into_failure() {
            None => Ok(answer.encode()),
            Some(Failure::Store(error)) => Err(error.into()),
            Some(Failure::Dropped(id)) => {
                Err(ReadError::Refused(RequestError::TableDropped { id }))
            }
            Some(Failure::Misuse(reason)) => Ok(Answer::Failed(reason).encode()),
            Some(Failure::GivenUp) => Err(ReadError::Refused(RequestError::DeadlineExceeded)),
        }
    }
}

/// The error for an unknown method. This node may run a different version of the service.
pub(crate) fn unknown(service: &str, method: &str) -> RequestError {
    let reason = format!("the node does not have the method {service}/{method}");
    RequestError::ShardUnavailable { shard: breccia_types::ShardId::default(), reason }
}

/// Runs a user's function. A panic fails only this call.
pub(crate) fn caught(run: impl FnOnce() -> crate::Result<Bytes>) -> Answer {
    match std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)) {
        Ok(Ok(reply)) => Answer::Reply(reply),
        Ok(Err(status)) => Answer::Refused(status),
        Err(panic) => panicked(panic.as_ref()),
    }
}

/// The answer of a function that panicked.
pub(crate) fn panicked(panic: &(dyn Any + Send)) -> Answer {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    Answer::Failed(format!("the function panicked: {}", text.unwrap_or("no reason given")))
}
