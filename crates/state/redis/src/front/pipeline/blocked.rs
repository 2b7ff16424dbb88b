//! A client that waits for an element or an entry.
//!
//! The client waits on its own node, and nothing about the wait is stored in the shard, so it
//! survives a change of leader. Whenever a key may have become ready, the command first runs as a
//! read, and only if that finds something does it go through the log.

use std::io;
use std::time::Duration;

use breccia_store::collection::Kind;
use breccia_types::redis::CommandList;
use breccia_types::{RequestError, Slot};
use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};

use super::Pipeline;
use super::in_shard::Ran;
use crate::ReplyError;
use crate::arguments::{Arguments, Words};
use crate::batch::Mode;
use crate::front::socket::Socket;
use crate::messages::signal::{self, Signal};
use crate::messages::waiters::Waiter;
use crate::table::{Group, Spec};

/// A blocked client looks at its keys this often even if it is not woken, because a wake-up is lost
/// if the node of the writer fails, and writes through other protocols send none.
const LOOKED_EVERY: Duration = Duration::from_secs(1);
/// A timeout beyond this is the same as none.
const TIMEOUT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// The reason why a wait ended without a result.
enum Interrupt {
    TimedOut,
    Failed(ReplyError),
    Disconnected,
}

impl Pipeline {
    /// Executes a command that may block.
    pub(super) async fn block(
        &mut self,
        spec: &'static Spec,
        arguments: Arguments<'_>,
        slot: Slot,
        socket: &mut Socket,
    ) -> io::Result<()> {
        self.settle().await;
        let kind = match spec.group {
            Group::List => Kind::List,
            Group::SortedSet => Kind::SortedSet,
            _ => Kind::Stream,
        };
        // BLMOVE does not wait for its destination.
        let sources = if spec.keys.last == 2 { 1 } else { usize::MAX };
        let keys = spec.key_positions(arguments).take(sources).map(|at| arguments.bytes(at));
        let keys = keys.map(|key| (self.database, kind, key)).collect();
        let mut waiter = match Waiter::new(self.front.shared.hub.clone(), keys) {
            Ok(waiter) => waiter,
            Err(error) => {
                self.reply(Err(error));
                return Ok(());
            }
        };
        let (began, first) = (Instant::now(), self.list_of(Mode::Single, spec, arguments, slot));
        let ran = self.run_list(first, spec.is_read()).await;
        let Some((timeout_ms, retry)) = ran.as_ref().ok().and_then(blocked) else {
            self.reply_with(ran);
            return Ok(());
        };
        waiter.on_blocked();
        breccia_activity::trace::on_blocked();
        self.send(socket).await?;
        let retry = (!retry.is_empty()).then(|| Words::new(&retry));
        let list = self.list_of(
            Mode::Retry,
            spec,
            retry.as_ref().map_or(arguments, Words::arguments),
            slot,
        );
        let wait = Some(timeout_ms).filter(|ms| *ms > 0).map_or(TIMEOUT_MAX, Duration::from_millis);
        let deadline = began + wait.min(TIMEOUT_MAX);
        self.client.on_command(self.calls.position, self.front.node.clock().now());
        let result = self.wait(waiter, (list, spec.is_read()), deadline, socket).await;
        // The time of the wait is not the time of the command.
        self.calls.since += began.elapsed();
        match result {
            Ok(reply) => self.reply(Ok(&reply)),
            Err(Interrupt::TimedOut) => self.reply_with(ran),
            Err(Interrupt::Failed(error)) => self.reply(Err(error)),
            Err(Interrupt::Disconnected) => self.ends = true,
        }
        Ok(())
    }

    /// Retries a command until it has a result, and returns its reply.
    async fn wait(
        &mut self,
        mut waiter: Waiter,
        (list, is_read): (CommandList, bool),
        deadline: Instant,
        socket: &mut Socket,
    ) -> Result<Bytes, Interrupt> {
        let mut unblocked = self.client.block();
        loop {
            let mut ran = tokio::select! {
                biased;
                () = socket.closed() => return Err(Interrupt::Disconnected),
                Ok(is_error) = &mut unblocked => return Err(match is_error {
                    true => Interrupt::Failed(ReplyError::Text(
                        "UNBLOCKED client unblocked via CLIENT UNBLOCK",
                    )),
                    false => Interrupt::TimedOut,
                }),
                () = sleep_until(deadline) => return Err(Interrupt::TimedOut),
                ready = self.until_ready(&mut waiter, &list) => ready.map_err(Interrupt::Failed)?,
            };
            // A write is never abandoned, because its element would be lost.
            if !is_read {
                ran = self.run_list(list.clone(), false).await.map_err(Interrupt::Failed)?;
            }
            self.signal(&ran.signals, waiter.batons.clone());
            if blocked(&ran).is_none() {
                return Ok(ran.reply);
            }
        }
    }

    /// Runs a command as a read after each wake-up, until it has a result. Cancel-safe.
    async fn until_ready(
        &mut self,
        waiter: &mut Waiter,
        list: &CommandList,
    ) -> Result<Ran, ReplyError> {
        loop {
            let _ = timeout(LOOKED_EVERY, waiter.woken()).await;
            match self.read_from_leader(list.clone()).await {
                Ok(ran) if blocked(&ran).is_none() => return Ok(ran),
                // The client keeps waiting while its shard is unavailable.
                Ok(_)
                | Err(ReplyError::Request(
                    RequestError::ShardUnavailable { .. }
                    | RequestError::DeadlineExceeded
                    | RequestError::Busy { .. },
                )) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// The timeout of a command and the command to retry, if it is blocked.
fn blocked(ran: &Ran) -> Option<(u64, Vec<Bytes>)> {
    signal::decode(ran.signals.clone()).find_map(|signal| match signal {
        Signal::Blocked { timeout_ms, retry } => Some((timeout_ms, retry)),
        _ => None,
    })
}
