//! The interface through which functions send calls and set timers.

mod chain;
mod inputs;
mod place;

use std::fmt::Display;
use std::time::Duration;

use breccia_shard::commit::context::CallContext;
use breccia_shard::commit::envelope::{Outcome, Rejection};
use breccia_shard::commit::pending::{Failure, PendingCall};
use breccia_types::Timestamp;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tonic::{Code, Status};

use crate::limits::{
    CALL_WRITTEN_BYTES_MAX, LATER_CALLS_MAX, LATER_REQUEST_BYTES_MAX, OR_ELSE_CALLS_MAX,
    TIMER_NAME_BYTES_MAX, TIMER_PERIOD_MIN,
};
use crate::transaction::Transaction;
use crate::wire::Answer;
use chain::{Chain, Cursor, Extension};

pub use chain::JoinedSends;
pub(crate) use inputs::Inputs;
pub use inputs::{StepResult, StepResults};
pub(crate) use place::{add_trace, check_workflows, locate, schedule};

/// A builder for a send, as in `tx.send().deposit(request)`.
///
/// For each service, `breccia-build` generates a trait such as `WalletSends`, which adds the
/// service's write methods and effects to this type.
#[must_use = "nothing is sent until a method is called on the builder"]
pub struct Outgoing<'s> {
    unsent: &'s Unsent,
    role: Role,
}

/// A call that has been sent, to which further steps or a compensation can be added.
pub struct Sent<'s> {
    unsent: &'s Unsent,
    cursor: Cursor,
}

/// A builder for a timer, as in `tx.timer(name).after(time).release(request)`.
#[must_use = "no timer is set until a time and a method are chosen"]
pub struct Timer<'s> {
    unsent: &'s Unsent,
    name: String,
    now: Timestamp,
}

/// The sends and timers of a function whose result has not been committed yet.
#[derive(Default)]
pub(crate) struct Unsent(Mutex<Drafts>);

#[derive(Default)]
struct Drafts {
    list: Vec<Draft>,
    bytes: usize,
    /// The first limit that the function exceeded.
    problem: Option<Unsendable>,
}

enum Draft {
    /// A send, a workflow or a timer.
    Calls(Chain, Option<Schedule>),
    /// The cancellation of the timer with this name.
    Cancel(String),
}

enum Role {
    Send,
    Timer(Schedule),
    Extension(Cursor, Extension),
}

struct Schedule {
    name: String,
    due: Timestamp,
    every: Option<Duration>,
}

/// The reason why a function's sends cannot be stored. Nothing is written.
pub(crate) enum Unsendable {
    /// A key or a timer's name is invalid. It usually comes from the request, so the function's
    /// call is rejected with `INVALID_ARGUMENT`.
    Invalid(String),
    /// The function broke a rule, so its call fails.
    Misuse(String),
    /// The function exceeded a limit, so its call fails. An effect is parked at once.
    TooLarge(String),
}

/// A call whose key has not been determined yet.
pub(crate) struct Request {
    pub(crate) service: String,
    pub(crate) method: String,
    pub(crate) request: Bytes,
}

impl Transaction<'_> {
    /// Sends a call to a write method or an effect. The call is sent only if the current call
    /// commits. A write method then runs exactly once, and sends from one key to another run in
    /// order.
    ///
    /// If the function panics, takes too long, or returns `UNAVAILABLE` or `INTERNAL`, the send is
    /// retried for a day and then parked. Until it ends, it delays the later sends between the same
    /// two keys. Any other error rejects the send: see [`Sent::or_else`].
    pub fn send(&self) -> Outgoing<'_> {
        self.unsent().outgoing()
    }

    /// Starts a workflow with several sends, which must all succeed before it continues.
    pub fn join(&self) -> JoinedSends<'_> {
        self.unsent().join()
    }

    /// Reads the response of an earlier step. A step that was added with [`Sent::then`] can read
    /// those of all earlier steps, and an undo that of its own step.
    pub const fn result(&self) -> StepResult<'_> {
        StepResult(self.inputs())
    }

    /// Reads the responses of all earlier steps with one method, such as the calls of a join.
    pub const fn results(&self) -> StepResults<'_> {
        StepResults(self.inputs())
    }

    /// The rejection that caused this call, if it is an `or_else` call or an undo. A call that was
    /// caused below feature level 13 has none.
    #[must_use]
    pub fn error(&self) -> Option<Status> {
        self.inputs().error()
    }

    /// Sets a timer, which is a send with a name and a time. The name belongs to the current
    /// service and key, and an earlier timer with the same name is replaced.
    pub fn timer(&self, name: impl Display) -> Timer<'_> {
        Timer { unsent: self.unsent(), name: name.to_string(), now: self.timestamp() }
    }

    /// Cancels a timer of the current key. Returns `true` if the timer was pending; it then never
    /// fires again. A tick that has already been sent to another key or an effect is not recalled.
    pub fn cancel(&mut self, name: impl Display) -> bool {
        let name = name.to_string();
        let is_pending = self.unsent().is_set(&name).unwrap_or_else(|| self.has_timer(&name));
        self.unsent().add(Draft::Cancel(name));
        is_pending
    }
}

impl<'s> Timer<'s> {
    /// Fires the timer once, after a delay.
    pub fn after(self, time: Duration) -> Outgoing<'s> {
        let due = self.now.saturating_add(time);
        self.set(due, None)
    }

    /// Fires the timer once, at a timestamp in microseconds since 1970, or immediately if that time
    /// has passed.
    pub fn at(self, instant: i64) -> Outgoing<'s> {
        let due = Timestamp::from_micros(instant).max(self.now);
        self.set(due, None)
    }

    /// Fires the timer after each period, until it is canceled or replaced. Ticks never overlap,
    /// and several missed ticks become one. The period must be at least [`TIMER_PERIOD_MIN`].
    pub fn every(self, period: Duration) -> Outgoing<'s> {
        let due = self.now.saturating_add(period);
        self.set(due, Some(period))
    }

    fn set(self, due: Timestamp, every: Option<Duration>) -> Outgoing<'s> {
        let Self { unsent, name, .. } = self;
        Outgoing { unsent, role: Role::Timer(Schedule { name, due, every }) }
    }
}

impl<'s> Outgoing<'s> {
    /// Calls a method by name. The current call fails if there is no such write method or effect,
    /// and is rejected with `INVALID_ARGUMENT` if the request has no key.
    pub fn call(self, service: &str, method: &str, request: &impl Message) -> Sent<'s> {
        let Self { unsent, role } = self;
        let (service, method) = (service.to_owned(), method.to_owned());
        let call = Request { service, method, request: request.encode_to_vec().into() };
        let start =
            |call, schedule| Cursor::first(unsent.add(Draft::Calls(Chain::of(call), schedule)));
        let cursor = match role {
            Role::Send => start(call, None),
            Role::Timer(schedule) => start(call, Some(schedule)),
            Role::Extension(cursor, extension) => {
                unsent.edit(cursor, |chain| chain.extend(cursor, extension, call))
            }
        };
        Sent { unsent, cursor }
    }
}

impl Unsent {
    /// Starts a send.
    pub(crate) const fn outgoing(&self) -> Outgoing<'_> {
        Outgoing { unsent: self, role: Role::Send }
    }

    /// Whether the function has neither sent a call nor changed a timer.
    pub(crate) fn is_empty(&self) -> bool {
        let drafts = self.0.lock();
        drafts.list.is_empty() && drafts.problem.is_none()
    }

    /// Adds a draft, unless the function has exceeded a limit. Returns the draft's position.
    fn add(&self, draft: Draft) -> usize {
        let mut drafts = self.0.lock();
        let position = drafts.list.len();
        if drafts.problem.is_none() {
            drafts.bytes += draft.bytes();
            drafts.list.push(draft);
            drafts.problem = drafts.check(position).err();
        }
        position
    }

    /// Extends the chain at a cursor, unless the function has broken a rule. Returns the new cursor.
    fn edit(
        &self,
        cursor: Cursor,
        edit: impl FnOnce(&mut Chain) -> Result<Cursor, &'static str>,
    ) -> Cursor {
        let drafts = &mut *self.0.lock();
        let found = drafts.list.get_mut(cursor.position);
        let (None, Some(Draft::Calls(chain, _))) = (&drafts.problem, found) else { return cursor };
        let before = chain.bytes;
        let edited = edit(chain);
        drafts.bytes += chain.bytes - before;
        drafts.problem = match edited {
            Ok(_) => drafts.check(cursor.position).err(),
            Err(rule) => Some(Unsendable::Misuse(rule.to_owned())),
        };
        edited.unwrap_or(cursor)
    }

    /// Whether a timer is pending, if the function has set or canceled it.
    fn is_set(&self, name: &str) -> Option<bool> {
        let drafts = self.0.lock();
        let last = drafts.list.iter().rfind(|draft| draft.timer_name() == Some(name))?;
        Some(matches!(last, Draft::Calls(..)))
    }
}

impl Drafts {
    /// Checks the limits after the draft at `position` has been added or extended.
    fn check(&self, position: usize) -> Result<(), Unsendable> {
        let Some(draft) = self.list.get(position) else { return Ok(()) };
        let (steps, or_else, period) = match draft {
            Draft::Calls(chain, Some(_)) if chain.single().is_none() => {
                let rule = "a timer cannot be a workflow: let it call a method that starts one";
                return Err(Unsendable::Misuse(rule.to_owned()));
            }
            Draft::Calls(chain, schedule) => {
                (chain.steps.len(), chain.or_else.len(), schedule.as_ref().and_then(|it| it.every))
            }
            Draft::Cancel(_) => (0, 0, None),
        };
        if let Some(period) = period.filter(|period| *period < TIMER_PERIOD_MIN) {
            return Err(Unsendable::Misuse(format!(
                "a timer has the period {period:?}; it must be at least {TIMER_PERIOD_MIN:?}"
            )));
        }
        let name = draft.timer_name().map_or(0, str::len);
        if name > TIMER_NAME_BYTES_MAX {
            return Err(Unsendable::Invalid(format!(
                "the name of a timer has {name} bytes; at most {TIMER_NAME_BYTES_MAX} are allowed"
            )));
        }
        let limits = [
            ("sends and timers in one call", self.list.len(), LATER_CALLS_MAX),
            ("bytes of requests in one call", self.bytes, CALL_WRITTEN_BYTES_MAX),
            ("bytes of requests in one send", draft.bytes(), LATER_REQUEST_BYTES_MAX),
            ("steps in one workflow", steps, LATER_CALLS_MAX),
            ("`or_else` calls for one send", or_else, OR_ELSE_CALLS_MAX),
        ];
        match limits.into_iter().find(|(_, count, most)| count > most) {
            Some((what, count, most)) => Err(Unsendable::TooLarge(format!(
                "there are {count} {what}; at most {most} are allowed"
            ))),
            None => Ok(()),
        }
    }
}

impl Draft {
    const fn bytes(&self) -> usize {
        match self {
            Self::Calls(chain, _) => chain.bytes,
            Self::Cancel(_) => 0,
        }
    }

    fn timer_name(&self) -> Option<&str> {
        match self {
            Self::Calls(_, schedule) => schedule.as_ref().map(|schedule| schedule.name.as_str()),
            Self::Cancel(name) => Some(name),
        }
    }
}

impl From<Unsendable> for Answer {
    fn from(error: Unsendable) -> Self {
        match error {
            Unsendable::Invalid(reason) => Self::Refused(Status::invalid_argument(reason)),
            Unsendable::Misuse(reason) | Unsendable::TooLarge(reason) => Self::Failed(reason),
        }
    }
}

impl From<Unsendable> for String {
    fn from(error: Unsendable) -> Self {
        let (Unsendable::Invalid(reason)
        | Unsendable::Misuse(reason)
        | Unsendable::TooLarge(reason)) = error;
        reason
    }
}

/// Classifies the result of a write function that a send or a timer has called. Returns the error
/// message if the call must be retried.
pub(crate) fn outcome_of(answer: Answer, context: Option<&CallContext>) -> Result<Outcome, String> {
    match answer {
        Answer::Reply(response) => success(response, context),
        Answer::Refused(status) if is_transient(&status) => Err(status.message().to_owned()),
        Answer::Refused(status) => Ok(Outcome::Rejected(rejection(&status))),
        Answer::Failed(reason) => Err(reason),
    }
}

/// Whether an error of a write function asks for a retry of the stored call that ran it.
pub(crate) fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Internal)
}

/// The outcome of a pending call whose function has returned a response. Only a workflow keeps the
/// response, and the error says that it is too large for that.
pub(crate) fn success(response: Bytes, context: Option<&CallContext>) -> Result<Outcome, String> {
    match context.and_then(|context| context.step).filter(|step| !step.is_undo) {
        None => Ok(Outcome::Done),
        Some(step) if response.len() <= step.response_bytes_max => Ok(Outcome::Returned(response)),
        Some(step) => Err(format!(
            "the response has {} bytes; at most {} are allowed for a step of this workflow",
            response.len(),
            step.response_bytes_max
        )),
    }
}

/// The failure of a send or a timer. A call to a method that has crashed is parked at once.
pub(crate) fn failure_of(call: &PendingCall, error: &str, now: Timestamp) -> Failure {
    match crate::isolation::is_disabled(error) {
        true => call.parked(error, now),
        false => call.failed(error, now),
    }
}

/// Converts a function's error into its stored form.
pub(crate) fn rejection(status: &Status) -> Rejection {
    let code = u8::try_from(i32::from(status.code())).unwrap_or(u8::MAX);
    Rejection::new(code, status.message(), status.details())
}

/// Converts a stored rejection into the function's error.
pub(crate) fn status_of(Rejection { code, message, details }: Rejection) -> Status {
    Status::with_details(Code::from_i32(i32::from(code)), message, details)
}
