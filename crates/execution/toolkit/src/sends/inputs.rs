//! The results and the error that a function receives from earlier calls.

use breccia_shard::commit::context::{CallContext, StepResponse};
use breccia_shard::commit::envelope::Rejection;
use prost::Message;
use tonic::Status;

use super::status_of;
use crate::Result;
use crate::registry::AnyService;

/// Reads the response of an earlier step of a workflow, as in `tx.result().charge()`.
///
/// For each service, `breccia-build` generates a trait such as `WalletStepResult`, which adds the
/// service's write methods and effects to this type.
#[must_use = "nothing is read until a method is called"]
pub struct StepResult<'i>(pub(crate) &'i Inputs);

/// Reads the responses of all earlier steps with one method, as in `tx.results().hold()`.
///
/// For each service, `breccia-build` generates a trait such as `WalletStepResults`, which adds the
/// service's write methods and effects to this type.
#[must_use = "nothing is read until a method is called"]
pub struct StepResults<'i>(pub(crate) &'i Inputs);

/// What a function receives besides its request.
#[derive(Default)]
pub(crate) struct Inputs {
    error: Option<Rejection>,
    /// The results, under the current names of their methods.
    results: Vec<StepResponse>,
    /// The method of a result that this release does not have, perhaps because a later release has
    /// renamed it. Any lookup could then miss that result.
    unknown: Option<String>,
}

// These functions take no `self`, so that they cannot hide a generated method of the same name.
impl StepResult<'_> {
    /// Returns the response of the last earlier step that called a method.
    ///
    /// # Errors
    /// `INTERNAL` if there is no such step, and as [`StepResults::of`].
    pub fn of<A: Message + Default>(result: Self, service: &str, method: &str) -> Result<A> {
        StepResults::of(StepResults(result.0), service, method)?.pop().ok_or_else(|| {
            Status::internal(format!(
                "the call has no result of {service}/{method}: only the undo of that step and \
                 later `then` steps receive it"
            ))
        })
    }
}

impl StepResults<'_> {
    /// Returns the responses of the earlier steps that called a method, in their declared order.
    ///
    /// # Errors
    /// `INTERNAL` if a response cannot be decoded, or if this release lacks the method of a step.
    pub fn of<A: Message + Default>(results: Self, service: &str, method: &str) -> Result<Vec<A>> {
        let Self(Inputs { results, unknown, .. }) = results;
        if let Some(unknown) = unknown {
            return Err(Status::internal(format!(
                "the workflow has a result of {unknown}, but this release has no such method: \
                 restore it, or list its name in `formerly`"
            )));
        }
        let found = results.iter().filter(|it| it.service == service && it.method == method);
        found.map(|it| A::decode(it.response.clone())).collect::<Result<_, _>>().map_err(|error| {
            Status::internal(format!("cannot decode the result of {service}/{method}: {error}"))
        })
    }
}

impl Inputs {
    /// The inputs of a pending call. `find` looks up a service of this release.
    pub(crate) fn of<'s>(
        context: Option<&CallContext>,
        find: impl Fn(&str) -> Option<&'s dyn AnyService>,
    ) -> Self {
        let Some(context) = context else { return Self::default() };
        let (mut results, mut unknown) = (context.results.clone(), None);
        for StepResponse { service, method, .. } in &mut results {
            let Some(known) = find(service) else { continue };
            if let Some(current) = known.successor(method) {
                current.clone_into(method);
            } else if known.shape(method).is_none() {
                unknown = Some(format!("{service}/{method}"));
            }
        }
        Self { error: context.error.clone(), results, unknown }
    }

    pub(crate) fn error(&self) -> Option<Status> {
        self.error.clone().map(status_of)
    }
}
