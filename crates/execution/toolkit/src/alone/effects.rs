//! Runs the effects of a test, or their mocks.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::OnceLock;

use breccia_shard::commit;
use breccia_shard::commit::envelope::{Outcome, Target};
use breccia_shard::commit::pending::PendingCall;
use bytes::Bytes;
use prost::Message;
use tokio::runtime::{Builder, Runtime};
use tonic::{Code, Status};

use super::Alone;
use crate::Result;
use crate::called_by::CalledBy;
use crate::effect::{Effect, EffectPolicy};
use crate::registry::{AnyService, Method, Opened};
use crate::sends::{rejection, success};

type Mock = Box<dyn Fn(&Effect, Bytes) -> Result<Bytes> + Send + Sync>;

/// The means by which a test runs effects.
#[derive(Default)]
pub(super) struct Effects {
    mocks: BTreeMap<String, Mock>,
    /// One runtime for all effects, because a service may keep connections between them.
    runtime: OnceLock<std::io::Result<Runtime>>,
}

impl Drop for Effects {
    fn drop(&mut self) {
        // An asynchronous test must not block until the runtime has stopped.
        if let Some(Ok(runtime)) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl<S: Send + Sync + 'static> Alone<S> {
    /// Replaces the function of an effect, so that the test calls no external system. The
    /// effect's response is empty; [`Alone::mock`] can return one, and checks the types.
    ///
    /// An effect without a mock runs its real function on a Tokio runtime of its own, while the
    /// test's thread waits. A server that the function calls must therefore run on another thread.
    ///
    /// # Panics
    /// If the service has no such effect.
    pub fn mock_effect<Q: Message + Default>(
        &mut self,
        method: &str,
        run: impl Fn(&Effect, Q) -> Result<()> + Send + Sync + 'static,
    ) {
        self.replace_effect(method, run);
    }

    pub(super) fn replace_effect<Q: Message + Default, A: Message>(
        &mut self,
        method: &str,
        run: impl Fn(&Effect, Q) -> Result<A> + Send + Sync + 'static,
    ) {
        let is_effect = self.service.traits(method).is_some_and(|traits| traits.is_effect);
        assert!(is_effect, "{} has no effect {method}", self.service.name());
        let mock = move |effect: &Effect, request| {
            let request =
                Q::decode(request).map_err(|error| Status::internal(error.to_string()))?;
            run(effect, request).map(|response| Bytes::from(response.encode_to_vec()))
        };
        self.effects.mocks.insert(method.to_owned(), Box::new(mock));
    }

    pub(super) fn policy_of(&self, method: &str) -> EffectPolicy {
        self.service.traits(method).unwrap_or_default().effect_policy
    }

    /// Runs an effect. The inner error is a failure, after which the effect is retried.
    pub(super) fn attempt_effect(
        &self,
        call: &PendingCall,
        id: [u8; 16],
    ) -> Result<(Result<Outcome, String>, commit::Call)> {
        let Target { method, request, .. } = &call.envelope.target;
        let effect = Effect::stored(id, self.inputs(Some(call)));
        let result = match self.effects.mocks.get(method) {
            Some(mock) => mock(&effect, request.clone()),
            None => self.run_effect(method, &effect, request.clone())?,
        };
        let mut changes = commit::Call::default();
        let outcome = match result {
            Ok(response) => {
                let placed = self.place(effect.unsent(), &call.envelope.from);
                changes.operations =
                    placed.map_err(|error| Status::internal(String::from(error)))?;
                self.check_workflows(method, &changes)?;
                Ok(success(response, call.envelope.context.as_deref()).map_err(Status::internal)?)
            }
            Err(status) if status.code() == Code::FailedPrecondition => {
                Ok(Outcome::Rejected(rejection(&status)))
            }
            Err(status) => Err(status.message().to_owned()),
        };
        Ok((outcome, changes))
    }

    /// Runs the function of an effect. The inner result is the function's own.
    fn run_effect(&self, method: &str, effect: &Effect, request: Bytes) -> Result<Result<Bytes>> {
        let Some(Method::Effect { run }) = self.open.method(method) else {
            return Err(Status::internal("the method is not an effect"));
        };
        let build = || Builder::new_current_thread().enable_all().build();
        let runtime = self.effects.runtime.get_or_init(build).as_ref();
        let runtime = runtime.map_err(|error| Status::internal(error.to_string()))?;
        let running = CalledBy::Service.run_async(run(effect.clone(), request));
        let timeout = self.policy_of(method).timeout;
        let running = async { tokio::time::timeout(timeout, running).await };
        // The test's own thread may belong to a runtime, and then cannot enter another one.
        let ended = std::thread::scope(|scope| scope.spawn(|| runtime.block_on(running)).join());
        let late = |_| Status::internal(format!("it ran for more than {timeout:?}"));
        ended.unwrap_or_else(|panic| resume_unwind(panic)).map_err(late)
    }
}
