//! One attempt of an effect, from reading its record to committing its result.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::LeadError;
use breccia_service::commit::Operation;
use breccia_service::commit::envelope::{Address, Envelope, Outcome, Rejection, Target};
use breccia_service::commit::pending::{CallId, Counts, PendingCall, RETRY_DELAY};
use breccia_types::{RequestError, Timestamp};
use bytes::Bytes;
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use crate::called_by::CalledBy;
use crate::effect::{Effect, show_id};
use crate::lanes::LaneState;
use crate::limits::{CALL_WRITTEN_BYTES_MAX, EFFECT_TIME_MAX, LATER_CALLS_PER_SHARD_MAX};
use crate::memory::caught;
use crate::registry::{Method, Registry};
use crate::sends::rejection;
use crate::wire::Answer;

/// The delay before a step is repeated that the shard could not complete.
const DEFERRED_FOR: Duration = Duration::from_millis(200);

/// The result of an effect's function.
enum Ending {
    /// The function succeeded, and these operations store its sends.
    Done(Vec<Operation>),
    Rejected(Rejection),
    Failed(String),
}

/// Attempts an effect if it is due. Returns the time of its next attempt, or `None` if it has ended.
pub(super) async fn run(
    shared: Arc<LaneState>,
    id: CallId,
    permits: Arc<Semaphore>,
) -> Option<Timestamp> {
    match attempt(&shared, id, &permits).await {
        Ok(again_at) => again_at,
        Err(error) => {
            tracing::debug!(%error, "an effect is delayed");
            tokio::time::sleep(DEFERRED_FOR).await;
            Some(Timestamp::MIN)
        }
    }
}

async fn attempt(
    shared: &Arc<LaneState>,
    id: CallId,
    permits: &Semaphore,
) -> Result<Option<Timestamp>, LeadError> {
    let permit = permits.acquire().await.map_err(RequestError::internal)?;
    let Some(_claim) = shared.effects.claim(id) else {
        return Ok(Some(shared.now()?.saturating_add(RETRY_DELAY)));
    };
    // Another leader may have dropped the effect and sent its compensation.
    shared.lead.confirm().await?;
    let reading = shared.read(move |work| Ok((id.find(work)?, Counts::read(work)?.total())));
    let (Some(call), stored) = reading.await? else { return Ok(None) };
    if call.retry_at() > shared.now()? {
        return Ok(Some(call.retry_at()));
    }
    let ending = match invoke(&shared.registry, &call.envelope).await {
        // A single send only takes the place of the effect.
        Ending::Done(sends) if sends.len() > 1 && stored >= 2 * LATER_CALLS_PER_SHARD_MAX => {
            Ending::Failed(format!("the shard has {stored} pending calls and accepts no more"))
        }
        ending => ending,
    };
    drop(permit);
    Ok(commit(shared, &call, ending).await?)
}

/// Runs the function of an effect.
async fn invoke(registry: &Registry, Envelope { from, target, .. }: &Envelope) -> Ending {
    let Target { service, method, request, address } = target;
    let found = registry.opened(service).and_then(|opened| opened.method(method));
    let (Some(Method::Effect { run }), Address::Effect(id)) = (found, address) else {
        return Ending::Failed(format!("the leader has no effect method {service}/{method}"));
    };
    let (effect, mut sends) = (Effect::stored(*id), Vec::new());
    let running = caught(CalledBy::Service.run_async(async {
        run(effect.clone(), request.clone()).await?;
        sends = effect.unsent().place(registry, (service, from)).map_err(Status::internal)?;
        Ok(Bytes::new())
    }));
    let answer = tokio::time::timeout(EFFECT_TIME_MAX, running).await;
    let bytes: usize = sends.iter().map(Operation::bytes).sum();
    match answer {
        Ok(Answer::Reply(_)) if bytes > CALL_WRITTEN_BYTES_MAX => Ending::Failed(format!(
            "the effect's sends have {bytes} bytes; at most {CALL_WRITTEN_BYTES_MAX} are allowed"
        )),
        Ok(Answer::Reply(_)) => Ending::Done(sends),
        Ok(Answer::Refused(status)) if status.code() == Code::FailedPrecondition => {
            Ending::Rejected(rejection(&status))
        }
        // Any other error leaves it open whether the external system has acted.
        Ok(Answer::Refused(status)) => Ending::Failed(status.message().to_owned()),
        Ok(Answer::Failed(reason)) => Ending::Failed(reason),
        Err(_) => Ending::Failed(format!("the effect ran for more than {EFFECT_TIME_MAX:?}")),
    }
}

/// Commits the result of an attempt. While the shard accepts no commits, only the commit is
/// retried, not the function. Returns the time of the next attempt, if the effect needs one.
async fn commit(
    shared: &Arc<LaneState>,
    call: &PendingCall,
    mut ending: Ending,
) -> Result<Option<Timestamp>, RequestError> {
    let id = call.id;
    loop {
        let end = |outcome| Operation::End { id, outcome };
        let (operations, again_at) = match &ending {
            Ending::Done(sends) => ([&[end(Outcome::Done)], sends.as_slice()].concat(), None),
            Ending::Rejected(why) => (vec![end(Outcome::Rejected(why.clone()))], None),
            Ending::Failed(error) => {
                let failure = call.failed(error, shared.now()?);
                let again_at = failure.retry_at.unwrap_or(Timestamp::MAX);
                (vec![Operation::Fail { id, failure }], Some(again_at))
            }
        };
        match shared.operate(id.home, operations).await {
            Ok(is_pending) => {
                report(&shared.registry, &call.envelope, &ending, again_at);
                return Ok(again_at.filter(|_| is_pending));
            }
            Err(error @ RequestError::BatchTooLarge { .. }) => {
                ending = Ending::Failed(format!("the effect's sends cannot be stored: {error}"));
            }
            Err(error) => tracing::debug!(%error, "the result of an effect is not committed yet"),
        }
        tokio::time::sleep(DEFERRED_FOR).await;
    }
}

/// Counts an attempt, and logs it if it needs attention.
fn report(registry: &Registry, call: &Envelope, ending: &Ending, again_at: Option<Timestamp>) {
    let Target { service, method, address, .. } = &call.target;
    let id = || if let Address::Effect(id) = address { show_id(*id) } else { String::new() };
    match ending {
        Ending::Done(_) => registry.counters.effect_succeeded(),
        Ending::Rejected(Rejection { message: error, .. }) => {
            registry.counters.effect_rejected();
            if call.or_else.is_empty() {
                tracing::error!(%service, %method, id = id(), %error, "an effect is a dead letter");
            }
        }
        Ending::Failed(error) => {
            registry.counters.effect_failed();
            if again_at == Some(Timestamp::MAX) {
                tracing::error!(%service, %method, id = id(), %error, "an effect was parked");
            } else {
                tracing::warn!(%service, %method, id = id(), %error, "an effect will be retried");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::{AnyService, Result, Service, Tables};

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_never_returns_fails_at_the_time_limit() {
        let service = Service::new("a.B", &[], |_| ())
            .effect("Hang", |(), _, (): ()| Box::pin(std::future::pending::<Result<()>>()));
        let registry = Registry::default();
        registry.set([("a.B", AnyService::open(&service, &mut Tables::default()))].into());
        let target = Target {
            service: "a.B".to_owned(),
            method: "Hang".to_owned(),
            request: Bytes::new(),
            address: Address::Effect([7; 16]),
        };
        let call = Envelope { from: "k".into(), target, or_else: Vec::new(), is_lenient: false };
        let begun = Instant::now();
        let ending = invoke(&registry, &call).await;
        assert!(matches!(ending, Ending::Failed(why) if why == "the effect ran for more than 60s"));
        assert_eq!(begun.elapsed().as_secs(), EFFECT_TIME_MAX.as_secs());
    }
}
