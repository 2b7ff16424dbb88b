//! Collects the names of the keys that change on a Redis server, with `CLIENT TRACKING`.

use std::collections::HashSet;
use std::time::Duration;

use breccia_command::exit::{Exit, Failure};
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::address::Address;
use super::connection::Connection;
use super::reply::Reply;

/// How often the messages of the server are read, so that they do not pile up in its memory.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum memory for the names of changed keys that wait to be copied.
const CHANGED_BYTES_MAX: usize = 2 << 30;
/// The memory that a name takes in addition to its bytes.
const NAME_OVERHEAD_BYTES: usize = 80;

type Requests = mpsc::Receiver<oneshot::Sender<HashSet<Bytes>>>;

/// Tracks the changes of one server. The server reports the keys of all its databases.
pub(super) struct Tracker {
    requests: mpsc::Sender<oneshot::Sender<HashSet<Bytes>>>,
    task: AbortOnDropHandle<Result<(), Failure>>,
}

struct Listener {
    connection: Connection,
    changed: HashSet<Bytes>,
    changed_bytes: usize,
}

impl Tracker {
    /// Starts tracking. No change after the return is missed.
    pub(super) async fn start(address: &Address) -> Result<Self, Failure> {
        let mut connection = Connection::open(address).await?;
        super::servers::check_can_follow(&mut connection).await?;
        connection.add(&[b"HELLO", b"3"]);
        connection.add(&[b"CLIENT", b"TRACKING", b"ON", b"BCAST"]);
        for _ in 0..2 {
            if let Reply::Error(text) = connection.receive().await? {
                return Err(Failure::fix(format!(
                    "--follow requires Redis 6 or later and the commands HELLO and CLIENT \
                     TRACKING, but {address} replied: {text}"
                )));
            }
        }
        let (requests, receiver) = mpsc::channel(1);
        let listener = Listener { connection, changed: HashSet::new(), changed_bytes: 0 };
        Ok(Self { requests, task: AbortOnDropHandle::new(tokio::spawn(listener.run(receiver))) })
    }

    /// Whether tracking has failed, in which case [`Tracker::take`] returns the cause.
    pub(super) fn has_failed(&self) -> bool {
        self.requests.is_closed()
    }

    /// Returns the keys that have changed since the last call, including all changes that the
    /// server acknowledged before this call. Must not be called again after an error.
    pub(super) async fn take(&mut self) -> Result<HashSet<Bytes>, Failure> {
        let (sender, receiver) = oneshot::channel();
        if self.requests.send(sender).await.is_ok()
            && let Ok(changed) = receiver.await
        {
            return Ok(changed);
        }
        let cause = (&mut self.task).await.ok().and_then(Result::err);
        Err(cause.unwrap_or_else(|| Failure::fix("the task that tracks changes failed")))
    }
}

impl Listener {
    async fn run(mut self, mut requests: Requests) -> Result<(), Failure> {
        loop {
            let request = timeout(POLL_INTERVAL, requests.recv()).await;
            self.read_until_pong().await?;
            if let Ok(request) = request {
                let Some(sender) = request else { return Ok(()) };
                // The server reports changes at the end of an iteration of its event loop, which
                // may be after its reply to the first PING.
                self.read_until_pong().await?;
                self.changed_bytes = 0;
                let _gone = sender.send(std::mem::take(&mut self.changed));
            }
        }
    }

    async fn read_until_pong(&mut self) -> Result<(), Failure> {
        self.connection.add(&[b"PING"]);
        loop {
            match self.connection.receive().await? {
                Reply::Push(message) => self.note(Reply::Array(message).into_tuple())?,
                // A server that runs a long script is busy, but keeps tracking.
                Reply::Error(text) if !text.starts_with("BUSY") => {
                    return Err(self.connection.rejected(&text));
                }
                _ => return Ok(()),
            }
        }
    }

    fn note(&mut self, [topic, keys]: [Reply; 2]) -> Result<(), Failure> {
        let address = &self.connection.address;
        if topic.into_bytes() != "invalidate" {
            return Ok(());
        }
        if keys == Reply::Null {
            return Err(Failure::new(
                Exit::Retry,
                format!("a database on the server of {address} was flushed during the import"),
            ));
        }
        for key in keys.into_items().map(Reply::into_bytes) {
            let bytes = key.len() + NAME_OVERHEAD_BYTES;
            self.changed_bytes += if self.changed.insert(key) { bytes } else { 0 };
        }
        if self.changed_bytes > CHANGED_BYTES_MAX {
            return Err(Failure::new(
                Exit::Retry,
                format!(
                    "the keys of {address} change faster than they can be copied: {} are waiting",
                    self.changed.len()
                ),
            ));
        }
        Ok(())
    }
}
