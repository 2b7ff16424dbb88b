//! The builders that extend a send into a workflow, and the chain of calls that they produce.

use super::{Draft, Outgoing, Request, Role, Sent, Unsent};

/// Calls that run concurrently, and that must all succeed before their workflow continues.
///
/// ```ignore
/// let holds = tx.join();
/// for seat in seats {
///     holds.send().hold(seat.clone()).undo().release(seat);
/// }
/// holds.then().confirm(order.clone()).or_else().cancel(order);
/// ```
#[must_use = "a join is empty until calls are added with `send`"]
pub struct JoinedSends<'s> {
    unsent: &'s Unsent,
    cursor: Cursor,
}

/// The place in a function's drafts at which a builder continues.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    /// The position of the chain among the drafts.
    pub(super) position: usize,
    stage: usize,
    last: Link,
}

/// The part of a chain that was added last.
#[derive(Clone, Copy)]
enum Link {
    /// The step at this position, which is not in a join.
    Step(usize),
    /// The step at this position, which is in a join.
    Member(usize),
    Join,
    OrElse,
}

/// The way in which a call extends a chain.
#[derive(Clone, Copy)]
pub(super) enum Extension {
    Then,
    Member,
    Undo,
    OrElse,
}

/// A send or a workflow whose keys have not been determined yet.
#[derive(Default)]
pub(super) struct Chain {
    pub(super) steps: Vec<DraftStep>,
    pub(super) or_else: Vec<Request>,
    pub(super) responder: Option<usize>,
    /// The size of all requests.
    pub(super) bytes: usize,
}

/// See [`breccia_shard::commit::workflow::Step`].
pub(super) struct DraftStep {
    pub(super) stage: usize,
    pub(super) is_joined: bool,
    pub(super) call: Request,
    pub(super) undo: Option<Request>,
}

const AFTER_OR_ELSE: &str =
    "only `or_else` can follow an `or_else` call: move `or_else` to the end of the workflow";
const AFTER_MEMBER: &str =
    "a call in a join cannot have its own `then` or `or_else`: add it to the join instead";

impl<'s> Sent<'s> {
    /// Adds a step that is sent, once, when this call has succeeded. Its function can read the
    /// responses of all earlier steps with [`Transaction::result`](crate::Transaction::result).
    pub const fn then(self) -> Outgoing<'s> {
        self.unsent.extending(self.cursor, Extension::Then)
    }

    /// Adds a join whose calls are sent when this call has succeeded.
    pub fn then_join(self) -> JoinedSends<'s> {
        self.unsent.join_after(self.cursor)
    }

    /// Adds a call that is sent, once, if this step succeeds and another step of its workflow is
    /// rejected. Later stages are undone first.
    pub const fn undo(self) -> Outgoing<'s> {
        self.unsent.extending(self.cursor, Extension::Undo)
    }

    /// Makes the response of this step the one that the client receives if the workflow succeeds.
    /// The current method must have the option `wait`, and the same response type as this step.
    pub fn respond(self) -> Self {
        let cursor = self.unsent.edit(self.cursor, |chain| {
            match chain.responder.replace(self.cursor.step()?) {
                Some(_) => Err("only one step can `respond`"),
                None => Ok(self.cursor),
            }
        });
        Self { cursor, ..self }
    }

    /// Adds a call that is sent, once, if this call or any earlier step of its workflow is rejected.
    /// It runs after the undos, and can read [the error](crate::Transaction::error).
    ///
    /// If there is neither such a call nor an undo, a rejected call becomes a dead letter, which
    /// stays until an operator retries or drops it.
    pub const fn or_else(self) -> Outgoing<'s> {
        self.unsent.extending(self.cursor, Extension::OrElse)
    }
}

impl<'s> JoinedSends<'s> {
    /// Adds a call to the join. Its request must have exactly one key.
    pub const fn send(&self) -> Outgoing<'_> {
        self.unsent.extending(self.cursor, Extension::Member)
    }

    /// Adds a step that is sent, once, when all calls of the join have succeeded.
    pub const fn then(self) -> Outgoing<'s> {
        self.unsent.extending(self.cursor, Extension::Then)
    }

    /// Adds another join, whose calls are sent when all calls of this one have succeeded.
    pub fn then_join(self) -> Self {
        self.unsent.join_after(self.cursor)
    }

    /// Ends the workflow with a call that is sent if any step is rejected: see [`Sent::or_else`].
    pub const fn or_else(self) -> Outgoing<'s> {
        self.unsent.extending(self.cursor, Extension::OrElse)
    }
}

impl Unsent {
    /// Starts a workflow with a join.
    pub(crate) fn join(&self) -> JoinedSends<'_> {
        let position = self.add(Draft::Calls(Chain::default(), None));
        JoinedSends { unsent: self, cursor: Cursor { position, stage: 0, last: Link::Join } }
    }

    fn join_after(&self, cursor: Cursor) -> JoinedSends<'_> {
        JoinedSends { unsent: self, cursor: self.edit(cursor, |_| cursor.next_stage(Link::Join)) }
    }

    const fn extending(&self, cursor: Cursor, extension: Extension) -> Outgoing<'_> {
        Outgoing { unsent: self, role: Role::Extension(cursor, extension) }
    }
}

impl Cursor {
    /// The cursor after the first call of a chain.
    pub(super) const fn first(position: usize) -> Self {
        Self { position, stage: 0, last: Link::Step(0) }
    }

    const fn next_stage(self, last: Link) -> Result<Self, &'static str> {
        match self.last {
            Link::Step(_) | Link::Join => Ok(Self { stage: self.stage + 1, last, ..self }),
            Link::Member(_) => Err(AFTER_MEMBER),
            Link::OrElse => Err(AFTER_OR_ELSE),
        }
    }

    const fn step(self) -> Result<usize, &'static str> {
        match self.last {
            Link::Step(step) | Link::Member(step) => Ok(step),
            Link::Join | Link::OrElse => Err(AFTER_OR_ELSE),
        }
    }
}

impl Chain {
    /// Creates a chain with one call.
    pub(super) fn of(call: Request) -> Self {
        let bytes = call.request.len();
        let step = DraftStep { stage: 0, is_joined: false, call, undo: None };
        Self { steps: vec![step], bytes, ..Self::default() }
    }

    /// Adds a call, and returns the cursor after it or the rule that the call breaks.
    pub(super) fn extend(
        &mut self,
        cursor: Cursor,
        extension: Extension,
        call: Request,
    ) -> Result<Cursor, &'static str> {
        self.bytes += call.request.len();
        let (next, is_joined) = match extension {
            Extension::Then => (cursor.next_stage(Link::Step(self.steps.len()))?, false),
            Extension::Member => (Cursor { last: Link::Member(self.steps.len()), ..cursor }, true),
            Extension::Undo => {
                let step = self.steps.get_mut(cursor.step()?).filter(|step| step.undo.is_none());
                step.ok_or("a step can have only one `undo`")?.undo = Some(call);
                return Ok(cursor);
            }
            Extension::OrElse if matches!(cursor.last, Link::Member(_)) => {
                return Err(AFTER_MEMBER);
            }
            Extension::OrElse => {
                self.or_else.push(call);
                return Ok(Cursor { last: Link::OrElse, ..cursor });
            }
        };
        self.steps.push(DraftStep { stage: next.stage, is_joined, call, undo: None });
        Ok(next)
    }

    /// The call of a plain send or timer, which can have `or_else` calls but needs no workflow.
    pub(super) fn single(&self) -> Option<&Request> {
        match (self.steps.as_slice(), self.responder) {
            ([DraftStep { stage: 0, is_joined: false, call, undo: None }], None) => Some(call),
            _ => None,
        }
    }
}
