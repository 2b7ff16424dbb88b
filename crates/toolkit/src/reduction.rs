//! Reduce methods, which run on every shard and whose partial results are combined on the way back.

use std::sync::Arc;

use breccia_service::DroppedTables;
use breccia_service::reduce::{AnyReduce, ReduceError, Reductions, Rows};
use breccia_types::limits::REDUCE_STATE_BYTES_MAX;
use breccia_types::{ReductionId, RequestError};
use bytes::Bytes;

use crate::reads::caught;
use crate::registry::{Method, Registry};
use crate::snapshot::Snapshot;
use crate::view::{Failure, Scope};
use crate::wire::{Answer, Call};

/// The id of this reduction.
pub(crate) const REDUCTION_ID: ReductionId = ReductionId::new(6);

/// Adds the reduction for services to `reductions`.
pub(crate) fn with_services(reductions: Reductions, registry: Arc<Registry>) -> Reductions {
    reductions.with_decoder(REDUCTION_ID, move |request| {
        Ok(Box::new(ByService { call: Call::decode(request)?, registry: Arc::clone(&registry) }))
    })
}

/// A call to a reduce method. Its partial results are encoded as [`Answer`]s, so that an error on
/// one shard becomes the error of the whole call.
struct ByService {
    call: Call,
    registry: Arc<Registry>,
}

impl ByService {
    fn with<T>(&self, use_it: impl FnOnce(Method<'_>) -> T) -> Result<T, ReduceError> {
        let opened = self.registry.opened(&self.call.service);
        let method = opened.and_then(|opened| opened.method(&self.call.method));
        self.call.by.run(|| method.map(use_it)).ok_or_else(|| {
            let Call { service, method, .. } = &self.call;
            let reason =
                format!("a node does not have the method {service}/{method}, or is still starting");
            let shard = breccia_types::ShardId::default();
            ReduceError::Stated(RequestError::ShardUnavailable { shard, reason })
        })
    }
}

fn misfit() -> Answer {
    Answer::Failed("the method is not a reduce method".to_owned())
}

fn bounded(answer: &Answer) -> Result<Bytes, ReduceError> {
    let encoded = answer.encode();
    match encoded.len() <= REDUCE_STATE_BYTES_MAX {
        true => Ok(encoded),
        false => Err(ReduceError::TooLarge { bytes: encoded.len() }),
    }
}

impl AnyReduce for ByService {
    fn name(&self) -> &'static str {
        "service"
    }

    /// User code may block.
    fn combines_at_once(&self) -> bool {
        false
    }

    fn partial_bytes(&self, rows: &mut Rows<'_>) -> Result<Bytes, ReduceError> {
        let (shard, now) = rows.shard();
        let shard = (shard, DroppedTables::read(shard)?);
        let view = Snapshot::new(shard, now, Scope::Shard).until(rows.stop());
        let answer = self.with(|method| match method {
            Method::Reduce { run, .. } => caught(|| run(&view, self.call.request.clone())),
            _ => misfit(),
        })?;
        match view.into_failure() {
            None => bounded(&answer),
            Some(Failure::Store(error)) => Err(error.into()),
            Some(Failure::Dropped(id)) => {
                Err(ReduceError::Stated(RequestError::TableDropped { id }))
            }
            Some(Failure::Misuse(reason)) => bounded(&Answer::Failed(reason)),
            Some(Failure::GivenUp) => Err(ReduceError::Stopped),
        }
    }

    fn combine_bytes(&self, left: Bytes, right: Bytes) -> Result<Bytes, ReduceError> {
        match (Answer::decode(left)?, Answer::decode(right)?) {
            (Answer::Reply(left), Answer::Reply(right)) => {
                let joined = self.with(|method| match method {
                    Method::Reduce { join, .. } => caught(|| join(left, right)),
                    _ => misfit(),
                })?;
                bounded(&joined)
            }
            (error @ (Answer::Refused(_) | Answer::Failed(_)), _) | (_, error) => bounded(&error),
        }
    }

    fn present_bytes(&self, _whole: Bytes) -> Result<String, ReduceError> {
        Ok("null".to_owned())
    }
}
