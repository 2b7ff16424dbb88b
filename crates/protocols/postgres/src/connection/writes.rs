//! Runs the writes of a connection, and feeds the data of `copy … from stdin` to them.
//!
//! A write is buffered, unless it is all that its transaction commits. In the non-atomic mode,
//! the writes of an implicit transaction commit one by one, and a later error becomes 40003.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use breccia_postgres_dialect::statement::{Command, CopyFormat, CopyFrom, CopyTarget};
use breccia_postgres_values::{Error, Result, SqlState, Value};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use pgwire::messages::copy::CopyInResponse;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Connection;
use super::portals::Started;
use crate::backend::Change;
use crate::execution::{Completed, Execution, Running, stop};
use crate::interrupts::{Activity, canceling};
use crate::portal::{Portal, Rows};
use crate::prepared::Prepared;
use crate::request::Phase;
use crate::socket::failure;
use crate::transaction::Block;

/// The data of a `copy` is passed on in chunks of about this size.
const CHUNK_BYTES: usize = 128 << 10;
/// How long a chunk waits for more data, and thus a bad row for its error.
const CHUNK_DELAY: Duration = Duration::from_millis(20);
/// Notices are discarded while a client leaves this many bytes unread.
const UNREAD_BYTES_MAX: usize = 1 << 20;

/// The connection's end of the data of a `copy`.
struct CopyFeed {
    target: Arc<CopyTarget>,
    is_wanted: oneshot::Receiver<()>,
    chunks: mpsc::Sender<Bytes>,
}

/// The work that may change rows or tables.
pub(super) enum Job<'a> {
    Statement { prepared: &'a Prepared, parameters: &'a Arc<[Value]> },
    Commit,
}

impl Connection<'_> {
    pub(super) async fn start_write(
        &mut self,
        prepared: &Prepared,
        parameters: &Arc<[Value]>,
    ) -> Result<Started> {
        let completed = self.write(prepared, parameters, None).await?;
        let Some(columns) = prepared.columns() else { return Ok(Started::Complete(completed.tag)) };
        let mut rows = Rows::complete(columns, completed.rows, self.socket.account().reservation());
        rows.write = prepared.write.as_ref().map(|write| Arc::clone(&write.analyzed));
        Ok(Started::Rows(rows))
    }

    pub(super) async fn copy_from(
        &mut self,
        copy: &Arc<CopyFrom>,
        portal: &Portal,
    ) -> Result<Started> {
        let copy = Arc::clone(copy);
        let target = self.compute(false, move |scope, _| copy.resolve(scope).map(Arc::new)).await?;
        let completed = self.write(&portal.prepared, &portal.parameters, Some(target)).await?;
        Ok(Started::Complete(completed.tag))
    }

    pub(super) async fn write(
        &mut self,
        prepared: &Prepared,
        parameters: &Arc<[Value]>,
        target: Option<Arc<CopyTarget>>,
    ) -> Result<Completed> {
        let commits = self.admit_write(prepared)?;
        let completed = self.run_job(Job::Statement { prepared, parameters }, target).await?;
        self.transaction().committed_writes += u64::from(commits);
        Ok(completed)
    }

    pub(super) async fn commit_buffer(&mut self) -> Result<()> {
        self.check_isolation()?;
        // A Sync is not a statement, but its commit can be canceled like one.
        self.start_work()?;
        self.run_job(Job::Commit, None).await.map(drop)
    }

    /// Runs a job to its end. An interruption only asks it to stop, so the result is truthful.
    pub(super) async fn run_job(
        &mut self,
        job: Job<'_>,
        target: Option<Arc<CopyTarget>>,
    ) -> Result<Completed> {
        let catalog = self.catalog().await?;
        let cancel = CancellationToken::new();
        let notices = Mutex::new(Vec::new());
        let notify = |notice: Error| notices.lock().push(notice);
        let shared = self.shared;
        let mut execution = Execution {
            catalog,
            context: self.context(),
            session: self.session(),
            workers: &shared.workers,
            account: self.socket.account().clone(),
            is_buffered: self.transaction().is_buffered,
            cancel: &cancel,
            notify: &notify,
        };
        // The feed must outlive an interrupted `copy`, to which its end would mean "complete".
        let (mut feed, copy) = target.map(CopyFeed::open).unzip();
        let result = {
            let mut running = match job {
                Job::Statement { prepared, parameters } => {
                    execution.run(prepared, parameters, copy).boxed()
                }
                Job::Commit => execution.commit(),
            };
            match self.supervise(&mut running, &mut feed, &notices).await {
                Ok(result) => result,
                Err(cause) => {
                    let result = stop(running, &cancel, &cause).await;
                    // A cancellation that came too late still stops the rest of its script.
                    if result.is_ok() && cause == canceling("user request") {
                        shared.cancels.cancel(self.client.key);
                    }
                    result
                }
            }
        };
        if result.is_ok() {
            self.settings = execution.session.settings.into_inner();
            // Neither a timeout nor a cancellation may withhold the result of a committed write.
            self.socket.interrupts.enter(Activity::BetweenStatements, None);
        }
        self.push_notices(&notices)?;
        result
    }

    /// Fails if the transaction does not allow a statement. Returns whether it commits by itself.
    fn admit_write(&mut self, prepared: &Prepared) -> Result<bool> {
        let verb = match (&prepared.command, &prepared.write) {
            (Some(Command::Explain(options)), _) if !options.analyzes => return Ok(false),
            (Some(Command::Define(syntax)), _) if syntax.is_hint() => {
                if syntax.tag() == "VACUUM" && self.transaction().block != Block::Single {
                    let message = "VACUUM cannot run inside a transaction block";
                    return Err(Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message));
                }
                return Ok(false);
            }
            (Some(Command::Define(syntax)), _) => syntax.tag(),
            (_, Some(write)) => write.analyzed.verb(),
            _ => "COPY FROM",
        };
        let is_lock =
            matches!(&prepared.command, Some(Command::Define(syntax)) if syntax.is_lock());
        if !is_lock && prepared.write.as_ref().is_none_or(|write| write.analyzed.changes_rows()) {
            self.check_writable(verb)?;
        }
        if let Some(Command::Define(syntax)) = &prepared.command
            && syntax.is_concurrent()
            && self.transaction().block != Block::Single
        {
            let message = format!("{verb} CONCURRENTLY cannot run inside a transaction block");
            return Err(Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message));
        }
        if let Some(Command::Define(syntax)) = &prepared.command {
            if syntax.needs_own_transaction() && self.transaction().block != Block::Single {
                let message = format!("{verb} cannot run inside a transaction block");
                return Err(Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message));
            }
            self.check_not_in_use(syntax)?;
        }
        let isolation = self.fix_isolation()?;
        let options = self.settings.values().write;
        let reads_other_rows = verb == "CREATE TABLE AS"
            || prepared
                .write
                .as_ref()
                .is_some_and(|write| write.analyzed.may_read_other_rows(options));
        let transaction = self.transaction();
        let stands_alone =
            transaction.is_ending() || (options.is_non_atomic && !transaction.is_explicit());
        if !stands_alone || (reads_other_rows && isolation.has_snapshot()) {
            self.open_buffer(isolation);
        }
        Ok(!self.transaction().is_buffered)
    }

    /// Returns the result of a write, or fails with the reason why the write must stop.
    async fn supervise(
        &mut self,
        running: &mut Running<'_>,
        feed: &mut Option<CopyFeed>,
        notices: &Mutex<Vec<Error>>,
    ) -> Result<Result<Completed>> {
        if let Some(open) = feed {
            tokio::select! {
                biased;
                result = running.as_mut() => return Ok(result),
                fed = Box::pin(self.feed(open, notices)) => fed?,
            }
            *feed = None;
        }
        loop {
            // Notices need no waker, because they appear only while the write is being polled.
            let step = poll_fn(|context| match running.as_mut().poll(context) {
                Poll::Ready(result) => Poll::Ready(Ok(Some(result))),
                Poll::Pending if notices.lock().is_empty() => Poll::Pending,
                Poll::Pending => Poll::Ready(Ok(None)),
            });
            if let Some(result) = self.socket.wait(step).await? {
                return Ok(result);
            }
            self.push_notices(notices)?;
            // A client that does not read must not hold up the write.
            self.socket.flush().now_or_never().transpose()?;
        }
    }

    async fn feed(&mut self, feed: &mut CopyFeed, notices: &Mutex<Vec<Error>>) -> Result<()> {
        // A missing permission must be reported before the client starts to send its file.
        let _ = self.socket.wait((&mut feed.is_wanted).map(Ok)).await?;
        let _memory = self.socket.reserve(4 * CHUNK_BYTES).await?;
        let is_binary = feed.target.options.format == CopyFormat::Binary;
        let codes = vec![i16::from(is_binary); feed.target.columns.len()];
        let count = i16::try_from(codes.len()).map_err(Error::internal)?;
        self.socket.responses.push(&CopyInResponse::new(is_binary.into(), count, codes))?;
        let mut chunk = Vec::new();
        let mut due = Instant::now();
        loop {
            let receiving = self.socket.receive(Phase::Copy);
            let received = if chunk.is_empty() {
                Ok(receiving.await)
            } else {
                timeout_at(due, receiving).await
            };
            let mut has_ended = false;
            if let Ok(frame) = received {
                let frame = frame?.ok_or_else(|| failure("the client has disconnected"))?;
                let data = frame.copy_data()?;
                if chunk.is_empty() {
                    due = Instant::now() + CHUNK_DELAY;
                }
                chunk.extend_from_slice(data.unwrap_or_default());
                has_ended = data.is_none();
                if !has_ended && chunk.len() < CHUNK_BYTES {
                    continue;
                }
            }
            // A `copy` that no longer reads is about to return its own error.
            let sending = feed.chunks.send(std::mem::take(&mut chunk).into());
            let _ = self.socket.wait(sending.map(Ok)).await?;
            self.push_notices(notices)?;
            if has_ended {
                return Ok(());
            }
        }
    }

    fn push_notices(&mut self, notices: &Mutex<Vec<Error>>) -> Result<()> {
        for notice in notices.lock().drain(..) {
            if self.socket.responses.bytes.len() > UNREAD_BYTES_MAX {
                break;
            }
            if notice.state() == SqlState::WARNING {
                self.warn(&notice)?;
            } else if !self.settings.values().hides_notices {
                self.socket.responses.notice(&notice)?;
            }
        }
        Ok(())
    }
}

impl CopyFeed {
    fn open(target: Arc<CopyTarget>) -> (Self, Change<'static>) {
        let (want, is_wanted) = oneshot::channel();
        let (chunks, mut receiver) = mpsc::channel(1);
        let mut want = Some(want);
        let data = stream::poll_fn(move |context| {
            if let Some(want) = want.take() {
                let _ = want.send(());
            }
            receiver.poll_recv(context)
        });
        let change = Change::Copy { target: Arc::clone(&target), data: data.boxed() };
        (Self { target, is_wanted, chunks }, change)
    }
}
