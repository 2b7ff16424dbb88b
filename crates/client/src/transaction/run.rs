//! Runs the closure of a transaction until its reads are still valid at the commit.

use std::fmt;
use std::future::IntoFuture;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use breccia_types::Actor;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Transaction;
use super::buffer::Buffer;
use crate::client::Client;
use crate::code::Code;
use crate::error::Error;
use crate::transact::Transact;

/// How many times the wait between runs doubles.
const DOUBLINGS_MAX: u32 = 5;
/// The longest wait between runs. A client that has lost often competes with clients that do not
/// wait at all, so it needs many chances before its deadline.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The closure's type is erased, so that callers need not prove that its future is `Send` again.
type Body<'a, T, E> = Box<dyn FnMut(Transaction) -> BoxFuture<'a, Result<T, E>> + Send + 'a>;

/// A transaction that runs when it is awaited. See [`Client::transaction`].
///
/// Dropping its future does not undo a commit that was already sent.
#[must_use = "nothing runs until the transaction is awaited"]
pub struct RunTransaction<'a, T, E> {
    client: Client,
    body: Body<'a, T, E>,
    deadline: Duration,
    runs_max: u32,
}

impl Client {
    /// Runs a closure as a serializable transaction over any keys and tables.
    ///
    /// If the closure returns `Ok`, its writes are committed, provided that every row that it read
    /// still has the same value. If it returns `Err`, its writes are discarded, and its reads are
    /// checked in the same way. When a row has changed, a clone of the closure runs again after a
    /// random wait.
    ///
    /// A run that is discarded may have seen values that never existed together. The closure should
    /// therefore have no side effects, and should return an error instead of panicking.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> anyhow::Result<()> {
    /// let carts = client.table("carts").await?;
    /// let orders = client.table("orders").await?;
    /// let ordering = client.transaction(async |tx| {
    ///     let Some(cart) = tx.get(&carts, "ada").await? else { anyhow::bail!("no cart") };
    ///     tx.put(&orders, "17", cart);
    ///     tx.delete(&carts, "ada");
    ///     Ok(())
    /// });
    /// ordering.await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The closure's error, or the [`Error`] of the commit. [`Code::GuardFailed`] means that every
    /// run met a conflict. After [`Error::OutcomeUnknown`], the last run may have been committed,
    /// so the closure is not run again.
    pub fn transaction<'a, T, E, F, R>(&self, body: F) -> RunTransaction<'a, T, E>
    where
        F: FnOnce(Transaction) -> R + Clone + Send + 'a,
        R: Future<Output = Result<T, E>> + Send + 'a,
    {
        RunTransaction {
            client: self.clone(),
            body: Box::new(move |transaction| Box::pin(body.clone()(transaction))),
            deadline: self.0.config.deadline,
            runs_max: u32::MAX,
        }
    }
}

impl<T, E> RunTransaction<'_, T, E> {
    /// Sets the time limit for the reads and commits of all runs together. The closure's other work
    /// is not interrupted. The default is set with
    /// [`ClientBuilder::deadline`](crate::ClientBuilder::deadline).
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets how often the closure may run, including the first time. By default, only the deadline
    /// limits the runs.
    pub const fn runs_max(mut self, runs: u32) -> Self {
        self.runs_max = runs;
        self
    }
}

impl<'a, T: Send + 'a, E: From<Error> + Send + 'a> IntoFuture for RunTransaction<'a, T, E> {
    type Output = Result<T, E>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let deadline = Deadline { started: Instant::now(), limit: self.deadline };
            let mut runs = 0_u32;
            loop {
                let started = Instant::now();
                let buffer = Arc::new(Mutex::new(Buffer::default()));
                let transaction = Transaction { buffer: Arc::clone(&buffer), deadline };
                let result = (self.body)(transaction).await;
                let used = take(&mut *buffer.lock());
                let commands = if result.is_ok() { used.into_commit() } else { used.into_checks() };
                match commit(&self.client, commands, deadline).await {
                    Ok(()) => return result,
                    Err(error) if error.code() == Some(Code::GuardFailed) => drop(result),
                    Err(error) => return Err(error.into()),
                }
                runs = runs.saturating_add(1);
                let took = started.elapsed();
                let wait = wait_max(runs, took).mul_f64(rand::random());
                // A commit that the deadline cuts short would have an unknown outcome.
                let has_time = deadline.left().is_ok_and(|left| left > wait + took * 2);
                if runs >= self.runs_max || !has_time {
                    return Err(conflict(runs).into());
                }
                sleep(wait).await;
            }
        })
    }
}

impl<T, E> fmt::Debug for RunTransaction<'_, T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunTransaction").finish_non_exhaustive()
    }
}

/// The time limit of all runs together.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadline {
    started: Instant,
    limit: Duration,
}

impl Deadline {
    pub(super) fn left(self) -> Result<Duration, Error> {
        let left = self.limit.checked_sub(self.started.elapsed());
        left.ok_or(Error::DeadlineExceeded { deadline: self.limit, last: None })
    }
}

async fn commit(client: &Client, commands: Transact, deadline: Deadline) -> Result<(), Error> {
    // A single read is linearizable by itself.
    if commands.needs_commit() {
        client.request(commands).deadline(deadline.left()?).await?;
    }
    Ok(())
}

/// The longest wait after this many runs. Its unit is the duration of the last run, because that is
/// the window in which a conflict arises.
fn wait_max(runs: u32, took: Duration) -> Duration {
    took.saturating_mul(1 << runs.min(DOUBLINGS_MAX)).min(WAIT_MAX)
}

/// The node's message names a command, whose position means nothing to the closure's author.
fn conflict(runs: u32) -> Error {
    let message = format!(
        "in each of {runs} run(s), a row that the transaction had read changed before the commit, \
         so nothing was written: retry later, or read fewer rows that change often"
    );
    Error::Refused { code: Code::GuardFailed, actor: Actor::Retry, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_follows_the_duration_of_a_run_and_stops_growing() {
        for (runs, took, expected) in [(1, 3, 6), (2, 3, 12), (u32::MAX, 3, 96), (3, 100, 500)] {
            assert_eq!(wait_max(runs, Duration::from_millis(took)).as_millis(), expected);
        }
    }
}
