//! The handle that an effect's function receives.

mod policy;

use std::fmt;
use std::sync::Arc;

use tonic::Status;

use crate::sends::{Inputs, JoinedSends, Outgoing, StepResult, StepResults, Unsent};

pub use policy::EffectPolicy;

/// One attempt of an effect: a call to an external system that runs after the commit that sent it.
///
/// An effect runs at least once, and effects run in no particular order. After a failover, two
/// attempts can even run at the same time. Pass [`Effect::id`] to the external system, which must
/// apply each ID only once.
///
/// The function's result determines what happens next:
///
/// - `Ok` ends the effect, and commits the calls that it made with [`Effect::send`].
/// - `FAILED_PRECONDITION` rejects the effect. Its `or_else` call is sent; without one, the effect
///   becomes a dead letter. Return this code only if the external system has definitely declined.
/// - Any other error, a panic or a timeout is a failure. The effect is retried and finally parked,
///   as its [`EffectPolicy`] determines.
#[derive(Clone)]
pub struct Effect(Arc<Attempt>);

struct Attempt {
    id: String,
    unsent: Unsent,
    inputs: Inputs,
}

impl Effect {
    /// Creates a handle with the given ID, for calling an effect's function in a test.
    #[must_use]
    pub fn new(id: &str) -> Self {
        Self(Arc::new(Attempt {
            id: id.to_owned(),
            unsent: Unsent::default(),
            inputs: Inputs::default(),
        }))
    }

    /// Creates the handle for an attempt of a stored effect.
    pub(crate) fn stored(id: [u8; 16], inputs: Inputs) -> Self {
        Self(Arc::new(Attempt { id: show_id(id), unsent: Unsent::default(), inputs }))
    }

    /// The ID of the effect: 32 hexadecimal digits, which are the same in every attempt.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Sends a call, usually to report the result. The call is committed together with the end of
    /// the effect, so it is sent once, and only if this attempt returns `Ok`.
    #[must_use = "nothing is sent unless a method is called"]
    pub fn send(&self) -> Outgoing<'_> {
        self.0.unsent.outgoing()
    }

    /// Starts a workflow with several sends, which is committed like [`Effect::send`].
    pub fn join(&self) -> JoinedSends<'_> {
        self.0.unsent.join()
    }

    /// Reads the response of an earlier step: see [`Transaction::result`](crate::Transaction::result).
    pub fn result(&self) -> StepResult<'_> {
        StepResult(&self.0.inputs)
    }

    /// Reads the responses of all earlier steps with one method, such as the calls of a join.
    pub fn results(&self) -> StepResults<'_> {
        StepResults(&self.0.inputs)
    }

    /// The rejection that caused this effect, if it is an `or_else` call or an undo.
    #[must_use]
    pub fn error(&self) -> Option<Status> {
        self.0.inputs.error()
    }

    /// The calls that this attempt has sent.
    pub(crate) fn unsent(&self) -> &Unsent {
        &self.0.unsent
    }
}

impl fmt::Debug for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Effect").field("id", &self.id()).finish_non_exhaustive()
    }
}

/// Formats the ID of an effect or of another stored call.
pub(crate) fn show_id(id: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(id))
}
