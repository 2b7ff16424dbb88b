//! The interface through which write functions schedule calls.

use std::time::Duration;

use breccia_shard::commit::later::{LaterCall, LaterId};
use breccia_types::Timestamp;
use prost::Message;

use crate::limits::{LATER_CALLS_MAX, LATER_REQUEST_BYTES_MAX};
use crate::transaction::Transaction;

/// A builder for a scheduled call, as in `tx.after(time).release(request)`.
///
/// For each service, `breccia-build` generates a trait such as `StockLater`, which adds the
/// service's write methods to this type.
pub struct Later<'l, 't> {
    transaction: &'l mut Transaction<'t>,
    due: Timestamp,
}

impl<'t> Transaction<'t> {
    /// Schedules a call to run after a delay. The call is scheduled only if the current call
    /// commits, and it survives restarts and failover.
    ///
    /// The call is applied exactly once. Calls from one key to another run in the order of their
    /// due times, and then in the order in which they were scheduled. If the function panics,
    /// takes too long, or returns `UNAVAILABLE` or `INTERNAL`, the call is retried indefinitely and
    /// delays no other call. Any other error ends it. See also [`Transaction::send`] and
    /// [`Transaction::timer`].
    pub fn after(&mut self, time: Duration) -> Later<'_, 't> {
        let due = self.timestamp().saturating_add(time);
        Later { transaction: self, due }
    }

    /// Schedules a call to run at a timestamp, in microseconds since 1970, or immediately if that
    /// time has passed. The guarantees are those of [`Transaction::after`].
    pub fn at(&mut self, instant: i64) -> Later<'_, 't> {
        let due = Timestamp::from_micros(instant).max(self.timestamp());
        Later { transaction: self, due }
    }
}

impl Later<'_, '_> {
    /// Schedules a call to a method by name. The current call fails if there is no such write
    /// method, or if the request has no key.
    pub fn call(self, service: &str, method: &str, request: &impl Message) {
        let Self { transaction, due } = self;
        let number = transaction.later().len();
        if number >= LATER_CALLS_MAX {
            let reason = format!("the function scheduled more than {LATER_CALLS_MAX} calls");
            return transaction.misuse(reason);
        }
        let request = request.encode_to_vec();
        if request.len() > LATER_REQUEST_BYTES_MAX {
            let (bytes, most) = (request.len(), LATER_REQUEST_BYTES_MAX);
            let reason = format!(
                "the request of a scheduled call has {bytes} bytes; at most {most} are allowed"
            );
            return transaction.misuse(reason);
        }
        // Calls that are due at the same time run in the order in which they were scheduled.
        let [.., high, low] = number.to_be_bytes();
        let [a, b, c, d, e, f] = rand::random();
        transaction.leave(LaterCall {
            id: LaterId::new(due, [high, low, a, b, c, d, e, f]),
            service: service.to_owned(),
            method: method.to_owned(),
            request: request.into(),
        });
    }
}
