//! The events that end a connection's waits: timeouts, signals and the node's shutdown.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_types::connection::Signal;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::cancel::CancelListener;
use crate::limits::STOP_GRACE;

/// How often a waiting connection checks whether its client has stalled or disconnected.
pub(crate) const TICK: Duration = Duration::from_millis(500);

/// What a connection is doing, which decides what may interrupt it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    Starting,
    Idle,
    IdleInTransaction,
    Running,
    /// Sending responses, or waiting for the rest of a pipeline.
    BetweenStatements,
}

/// The deadlines and signals of one connection.
pub(crate) struct Interrupts {
    activity: Activity,
    activity_deadline: Option<Instant>,
    pub(crate) transaction_deadline: Option<Instant>,
    stop_deadline: Option<Instant>,
    pub(crate) cancels: CancelListener,
    stop: CancellationToken,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Serves all deadlines. It is reset only when it has fired or would be late.
    timer: Pin<Box<Sleep>>,
}

impl Interrupts {
    pub(crate) fn new(cancels: CancelListener, stop: CancellationToken) -> Self {
        // Each check locks the token, so connections must not share one.
        let stop = stop.child_token();
        Self {
            activity: Activity::Starting,
            activity_deadline: None,
            transaction_deadline: None,
            stop_deadline: None,
            cancels,
            stopped: Box::pin(stop.clone().cancelled_owned()),
            stop,
            timer: Box::pin(sleep(TICK)),
        }
    }

    pub(crate) fn enter(&mut self, activity: Activity, timeout: Option<Duration>) {
        self.activity = activity;
        self.activity_deadline = timeout.map(|timeout| Instant::now() + timeout);
    }

    /// Fails if the current activity must end.
    pub(crate) fn check(&mut self) -> Result<()> {
        let has_passed =
            |deadline: Option<Instant>| deadline.is_some_and(|at| at <= Instant::now());
        if self.stop.is_cancelled() {
            self.stop_deadline.get_or_insert_with(|| Instant::now() + STOP_GRACE);
            if self.activity == Activity::Starting {
                return Err(Error::new(SqlState::CANNOT_CONNECT_NOW, "the node is shutting down"));
            }
            if self.activity == Activity::Idle || has_passed(self.stop_deadline) {
                return Err(terminating(SqlState::ADMIN_SHUTDOWN, "the node's shutdown"));
            }
        }
        if let Some(signal) = self.cancels.ending() {
            let is_evicted = signal == Signal::Evict;
            let cause =
                if is_evicted { "the loss of its advisory locks" } else { "administrator command" };
            return Err(terminating(SqlState::ADMIN_SHUTDOWN, cause));
        }
        if has_passed(self.transaction_deadline) {
            return Err(terminating(SqlState::TRANSACTION_TIMEOUT, "transaction timeout"));
        }
        if self.activity == Activity::Running && self.cancels.take() {
            return Err(canceling("user request"));
        }
        if !has_passed(self.activity_deadline) {
            return Ok(());
        }
        Err(match self.activity {
            Activity::Starting => terminating(SqlState::QUERY_CANCELED, "sign-in timeout"),
            Activity::Idle => terminating(SqlState::IDLE_SESSION_TIMEOUT, "idle-session timeout"),
            Activity::IdleInTransaction => terminating(
                SqlState::IDLE_IN_TRANSACTION_SESSION_TIMEOUT,
                "idle-in-transaction timeout",
            ),
            Activity::Running | Activity::BetweenStatements => canceling("statement timeout"),
        })
    }

    /// Fails as soon as the current activity must end. Succeeds at each [`TICK`] if `ticks` is set,
    /// and occasionally otherwise.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>, ticks: bool) -> Poll<Result<()>> {
        self.cancels.wake_on_cancel(context);
        if self.stop_deadline.is_none() {
            // This only registers the waker. The check reads the token.
            let _ = self.stopped.as_mut().poll(context);
        }
        self.check()?;
        let tick = ticks.then(|| Instant::now() + TICK);
        let deadlines =
            [self.activity_deadline, self.transaction_deadline, self.stop_deadline, tick];
        let Some(next) = deadlines.into_iter().flatten().min() else { return Poll::Pending };
        if next < self.timer.deadline() {
            self.timer.as_mut().reset(next);
        }
        ready!(self.timer.as_mut().poll(context));
        self.timer.as_mut().reset(next);
        Poll::Ready(Ok(()))
    }
}

fn terminating(state: SqlState, cause: &str) -> Error {
    Error::new(state, format!("terminating connection due to {cause}"))
}

pub(crate) fn canceling(cause: &str) -> Error {
    Error::new(SqlState::QUERY_CANCELED, format!("canceling statement due to {cause}"))
}
