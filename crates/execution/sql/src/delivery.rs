//! Delivers a result at the pace of its client, in a way that lets the node reclaim its memory.

use std::sync::Arc;

use futures::stream::{BoxStream, Stream, StreamExt, unfold};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::DropGuard;
use tokio_util::task::AbortOnDropHandle;

use crate::error::SqlError;
use crate::memory::Account;

/// Computes `items` in a task, one item ahead of the reader. The task owns everything that takes
/// memory, so cancelling the account releases it even if the returned stream is never polled again.
pub(crate) fn deliver<T: Send + 'static>(
    items: impl Stream<Item = Result<T, SqlError>> + Send + 'static,
    account: Arc<Account>,
    runtime: &Handle,
) -> BoxStream<'static, Result<T, SqlError>> {
    let (requests, requested) = mpsc::channel(1);
    let cancelled = account.cancelled.clone();
    let _cancel = cancelled.clone().drop_guard();
    let task = runtime.spawn(async move {
        let served = cancelled.run_until_cancelled(serve(items.boxed(), requested, &account)).await;
        served.unwrap_or(Err(SqlError::Cancelled))
    });
    let reader = Reader { requests, task: Task::Running(AbortOnDropHandle::new(task)), _cancel };
    unfold(reader, |mut reader| async { Some((reader.next().await?, reader)) }).boxed()
}

async fn serve<T>(
    mut items: BoxStream<'static, Result<T, SqlError>>,
    mut requested: mpsc::Receiver<oneshot::Sender<T>>,
    account: &Account,
) -> Result<(), SqlError> {
    while let Some(item) = items.next().await.transpose()? {
        account.set_unread(true);
        let request = requested.recv().await;
        account.set_unread(false);
        if request.is_none_or(|request| request.send(item).is_err()) {
            break;
        }
    }
    Ok(())
}

struct Reader<T> {
    requests: mpsc::Sender<oneshot::Sender<T>>,
    task: Task,
    /// Stops computations that do not yield, which aborting the task does not.
    _cancel: DropGuard,
}

enum Task {
    Running(AbortOnDropHandle<Result<(), SqlError>>),
    /// The task has ended. Holds its error until that has been returned.
    Ended(Option<SqlError>),
}

impl<T> Reader<T> {
    async fn next(&mut self) -> Option<Result<T, SqlError>> {
        let task = match &mut self.task {
            Task::Running(task) => task,
            Task::Ended(error) => return error.take().map(Err),
        };
        let (request, mut reply) = oneshot::channel();
        // If the task has ended, its outcome says why.
        let _ = self.requests.try_send(request);
        let outcome = tokio::select! {
            biased;
            Ok(item) = &mut reply => return Some(Ok(item)),
            outcome = task => outcome,
        };
        let mut error = outcome.map_or_else(|error| Some(SqlError::failed(&error)), Result::err);
        // The task may have replied and ended between the two checks above.
        let next = reply.try_recv().map(Ok).ok().or_else(|| error.take().map(Err));
        self.task = Task::Ended(error);
        next
    }
}
