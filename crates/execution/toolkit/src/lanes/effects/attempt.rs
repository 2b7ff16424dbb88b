//! One attempt of an effect, from reading its record to committing its result.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::LeadError;
use breccia_shard::commit::Operation;
use breccia_shard::commit::envelope::{Address, Envelope, Outcome, Rejection, Target};
use breccia_shard::commit::pending::{CallId, Counts, PendingCall, RETRY_DELAY};
use breccia_types::{RequestError, Timestamp, Trace};
use tokio::sync::Semaphore;
use tonic::Code;

use super::policy_of;
use crate::called_by::CalledBy;
use crate::effect::{Effect, show_id};
use crate::isolation::Interrupted;
use crate::lanes::LaneState;
use crate::limits::{CALL_WRITTEN_BYTES_MAX, LATER_CALLS_PER_SHARD_MAX};
use crate::memory::caught;
use crate::metrics::Attempted;
use crate::registry::{Method, Registry};
use crate::sends::{Inputs, Unsendable, add_trace, check_workflows, rejection, success};
use crate::wire::Answer;

/// The delay before a step is repeated that the shard could not complete.
const DEFERRED_FOR: Duration = Duration::from_millis(200);

/// The result of an effect's function.
enum Ending {
    /// The function succeeded, and these operations store its sends.
    Done(Outcome, Vec<Operation>),
    Rejected(Rejection),
    Failed(String),
    /// The function succeeded, but its result cannot be stored. A retry would only call the external
    /// system again, so the effect is parked.
    Unstorable(String),
}

/// Attempts an effect if it is due. Returns the time of its next attempt, or `None` if it has ended.
pub(super) async fn run(
    shared: Arc<LaneState>,
    id: CallId,
    permits: Arc<Semaphore>,
) -> Option<Timestamp> {
    match attempt(&shared, id, permits).await {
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
    permits: Arc<Semaphore>,
) -> Result<Option<Timestamp>, LeadError> {
    let permit = permits.acquire_owned().await.map_err(RequestError::internal)?;
    let Some(claim) = shared.effects.claim(id).map(Arc::new) else {
        return Ok(Some(shared.now()?.saturating_add(RETRY_DELAY)));
    };
    let running = Arc::new(shared.attempts.begin([id]));
    // Another leader may have dropped the effect and sent its compensation.
    shared.lead.confirm().await?;
    let reading = shared.read(move |work| Ok((id.find(work)?, Counts::read(work)?.total())));
    let (Some(call), stored) = reading.await? else { return Ok(None) };
    if call.retry_at() > shared.now()? {
        return Ok(Some(call.retry_at()));
    }
    let held = (permit, Arc::clone(&claim), Arc::clone(&running));
    let invoking = invoke(&shared.registry, &call.envelope, held);
    let ending = tokio::select! {
        ending = invoking => ending.ok_or(RequestError::Busy { shard: shared.lead.shard() })?,
        () = running.canceled() => return Ok(None),
    };
    let added = |sends: &[Operation]| sends.iter().map(Operation::calls_added).sum::<usize>();
    let ending = match ending {
        // A single send only takes the place of the effect.
        Ending::Done(_, sends) if added(&sends) > 1 && stored >= 2 * LATER_CALLS_PER_SHARD_MAX => {
            Ending::Failed(format!("the shard has {stored} pending calls and accepts no more"))
        }
        ending => ending,
    };
    Ok(commit(shared, &call, ending).await?)
}

/// Runs the function of an effect, unless its method has no free thread. `held` is dropped when the
/// function has stopped, which is after the timeout if the function blocks.
async fn invoke(
    registry: &Arc<Registry>,
    call: &Envelope,
    held: impl Send + 'static,
) -> Option<Ending> {
    let method = (call.target.service.as_str(), call.target.method.as_str());
    let timeout = policy_of(registry, method).timeout;
    let running = {
        let (registry, call) = (Arc::clone(registry), call.clone());
        async move {
            let _held = held;
            run_function(&registry, &call).await
        }
    };
    Some(match registry.isolation.run_async(method, &call.from, timeout, running).await {
        Ok(ending) => ending,
        Err(Interrupted::Busy) => return None,
        Err(Interrupted::TimedOut) => {
            Ending::Failed(format!("the effect ran for more than {timeout:?}"))
        }
        Err(Interrupted::Failed(reason)) => Ending::Failed(reason),
    })
}

async fn run_function(registry: &Registry, call: &Envelope) -> Ending {
    let Target { service, method, request, address } = &call.target;
    let found = registry.opened(service).and_then(|opened| opened.method(method));
    let (Some(Method::Effect { run }), Address::Effect(id)) = (found, address) else {
        return Ending::Failed(format!("the leader has no effect method {service}/{method}"));
    };
    let inputs = Inputs::of(call.context.as_deref(), |name| registry.find_service(name));
    let (effect, mut sends) = (Effect::stored(*id, inputs), Ok(Vec::new()));
    let running = caught(CalledBy::Service.run_async(async {
        let response = run(effect.clone(), request.clone()).await?;
        sends = sends_of(registry, call, &effect);
        Ok(response)
    }));
    let answer = registry.observe((service, method), call.trace()).run_async(running).await;
    match answer {
        Answer::Reply(response) => match (success(response, call.context.as_deref()), sends) {
            (Ok(outcome), Ok(sends)) => Ending::Done(outcome, sends),
            (Err(reason), _) | (_, Err(Unsendable::TooLarge(reason))) => {
                Ending::unstorable(&reason)
            }
            (_, Err(error)) => Ending::Failed(error.into()),
        },
        Answer::Refused(status) if status.code() == Code::FailedPrecondition => {
            Ending::Rejected(rejection(&status))
        }
        // Any other error leaves it open whether the external system has acted.
        Answer::Refused(status) => Ending::Failed(status.message().to_owned()),
        Answer::Failed(reason) => Ending::Failed(reason),
    }
}

/// The operations that store the sends of a successful attempt.
fn sends_of(
    registry: &Registry,
    call: &Envelope,
    effect: &Effect,
) -> Result<Vec<Operation>, Unsendable> {
    let Target { service, method, .. } = &call.target;
    let mut sends = effect.unsent().place(registry, (service, &call.from))?;
    check_workflows(&sends, (service, method), |name| registry.find_service(name))
        .map_err(Unsendable::Misuse)?;
    add_trace(&mut sends, call.trace());
    let bytes: usize = sends.iter().map(Operation::bytes).sum();
    if bytes > CALL_WRITTEN_BYTES_MAX {
        return Err(Unsendable::TooLarge(format!(
            "its sends have {bytes} bytes; at most {CALL_WRITTEN_BYTES_MAX} are allowed"
        )));
    }
    Ok(sends)
}

impl Ending {
    fn unstorable(reason: &str) -> Self {
        Self::Unstorable(format!("the effect succeeded, but its result cannot be stored: {reason}"))
    }
}

/// Commits the result of an attempt. While the shard accepts no commits, only the commit is
/// retried, not the function. Returns the time of the next attempt, if the effect needs one.
async fn commit(
    shared: &Arc<LaneState>,
    call: &PendingCall,
    mut ending: Ending,
) -> Result<Option<Timestamp>, RequestError> {
    let (id, Target { service, method, .. }) = (call.id, &call.envelope.target);
    loop {
        let end = |outcome| Operation::End { id, outcome };
        let (operations, again_at) = match &ending {
            Ending::Done(outcome, sends) => {
                ([&[end(outcome.clone())], sends.as_slice()].concat(), None)
            }
            Ending::Rejected(why) => (vec![end(Outcome::Rejected(why.clone()))], None),
            Ending::Unstorable(error) => {
                let failure = call.parked(error, shared.now()?);
                (vec![Operation::Fail { id, failure }], Some(Timestamp::MAX))
            }
            Ending::Failed(error) => {
                let policy = policy_of(&shared.registry, (service, method));
                let failure = policy.failure_of(call, error, shared.now()?);
                let again_at = failure.retry_at.unwrap_or(Timestamp::MAX);
                (vec![Operation::Fail { id, failure }], Some(again_at))
            }
        };
        match shared.operate(id.home, operations).await {
            Ok(is_pending) => {
                report(&shared.registry, call, &ending, again_at);
                return Ok(again_at.filter(|_| is_pending));
            }
            Err(error @ RequestError::BatchTooLarge { .. }) => {
                ending = Ending::unstorable(&error.to_string());
            }
            Err(error) => tracing::debug!(%error, "the result of an effect is not committed yet"),
        }
        tokio::time::sleep(DEFERRED_FOR).await;
    }
}

/// Counts an attempt, and logs it if it needs attention.
fn report(registry: &Registry, call: &PendingCall, ending: &Ending, again_at: Option<Timestamp>) {
    let (error, event) = match ending {
        Ending::Done(..) => {
            registry.counters.effect_succeeded();
            return registry.count_attempt(call, Attempted::Succeeded);
        }
        Ending::Rejected(Rejection { message, .. }) => {
            registry.counters.effect_rejected();
            registry.count_attempt(call, Attempted::Rejected);
            if call.envelope.is_handled() {
                return;
            }
            (message, Some("an effect is a dead letter"))
        }
        Ending::Failed(error) | Ending::Unstorable(error) => {
            registry.counters.effect_failed();
            registry.count_attempt(call, Attempted::Failed);
            (error, (again_at == Some(Timestamp::MAX)).then_some("an effect was parked"))
        }
    };
    let Target { service, method, address, .. } = &call.envelope.target;
    let id = if let Address::Effect(id) = address { show_id(*id) } else { String::new() };
    let trace_id = call.envelope.trace().map(Trace::id);
    if let Some(event) = event {
        tracing::error!(%service, %method, id, %error, trace_id, "{event}");
    } else {
        tracing::warn!(%service, %method, id, %error, trace_id, "an effect will be retried");
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::time::Instant;

    use super::*;
    use crate::limits::EFFECT_TIME_MAX;
    use crate::{AnyService, Result, Service, Tables};

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_never_returns_fails_at_the_time_limit() {
        let service = Service::new("a.B", &[], |_| ())
            .effect("Hang", |(), _, (): ()| Box::pin(std::future::pending::<Result<()>>()));
        let registry = Arc::new(Registry::default());
        registry.set([("a.B", AnyService::open(&service, &mut Tables::default()))].into());
        let target = Target {
            service: "a.B".to_owned(),
            method: "Hang".to_owned(),
            request: Bytes::new(),
            address: Address::Effect([7; 16]),
        };
        let call = Envelope::new("k".into(), target);
        let begun = Instant::now();
        let ending = invoke(&registry, &call, ()).await.expect("a thread");
        assert!(matches!(ending, Ending::Failed(why) if why == "the effect ran for more than 60s"));
        assert_eq!(begun.elapsed().as_secs(), EFFECT_TIME_MAX.as_secs());
    }
}
