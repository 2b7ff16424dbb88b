//! Responses that are withheld until the sends of their calls have ended.
//!
//! The commit that ends a call's last send also releases the response, unless the send's receipt
//! has already done so. If the leader cannot be sure of that commit's outcome, a periodic check of
//! the stored replies finds the response instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_shard::commit::{CallName, Remembered};
use breccia_store::StoreError;
use breccia_types::{RequestError, RequestId};
use parking_lot::Mutex;

use super::LaneState;
use super::task::{Responder, Response};
use crate::sends::status_of;
use crate::wire::Answer;

/// The interval between checks of the stored replies.
const CHECKED_EVERY: Duration = Duration::from_secs(1);

/// The callers that wait for the sends of their calls.
#[derive(Default)]
pub(super) struct Waiters(Mutex<BTreeMap<RequestId, (CallName, Vec<Responder>)>>);

impl Waiters {
    /// Adds a caller, whose call has been committed.
    pub(super) fn add(&self, name: CallName, caller: Responder) {
        self.0.lock().entry(name.id()).or_insert_with(|| (name, Vec::new())).1.push(caller);
    }

    /// Responds to the callers of a call whose sends have ended. `None` means that the shard has
    /// forgotten the call, which must not be run again.
    pub(super) fn answer(&self, name: CallName, remembered: Option<&Remembered>) {
        let callers = self.0.lock().remove(&name.id());
        for caller in callers.into_iter().flat_map(|(_, callers)| callers) {
            let response = remembered.map(|it| response_of(name, it.clone()));
            drop(caller.send(response.ok_or(RequestError::DeadlineExceeded)));
        }
    }

    /// Forgets the callers that have gone away, and returns the calls of the others.
    fn remaining(&self) -> Vec<CallName> {
        let mut calls = self.0.lock();
        calls.retain(|_, (_, callers)| {
            callers.retain(|caller| !caller.is_closed());
            !callers.is_empty()
        });
        calls.values().map(|(name, _)| *name).collect()
    }
}

/// The response to a call that has been committed.
pub(super) fn response_of(name: CallName, remembered: Remembered) -> Response {
    match remembered {
        Remembered::Reply(reply) => Response::Answer(Answer::Reply(reply).encode()),
        Remembered::Rejected(why) => Response::Answer(Answer::Refused(status_of(why)).encode()),
        Remembered::Waiting => Response::Withheld(name),
    }
}

/// Checks the stored replies of the waiting calls periodically.
pub(super) async fn run(shared: Arc<LaneState>) {
    loop {
        tokio::time::sleep(CHECKED_EVERY).await;
        let names = shared.waiters.remaining();
        if names.is_empty() {
            continue;
        }
        let found = shared.read(move |work| {
            let found = names.into_iter().map(|name| Ok((name, name.find_reply(work)?)));
            found.collect::<Result<Vec<_>, StoreError>>()
        });
        for (name, found) in found.await.unwrap_or_default() {
            let remembered = found.and_then(Result::ok);
            if remembered != Some(Remembered::Waiting) {
                shared.waiters.answer(name, remembered.as_ref());
            }
        }
    }
}
