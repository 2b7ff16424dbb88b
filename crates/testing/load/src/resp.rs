//! A connection that speaks the Redis protocol (RESP2), to Breccia or to a real Redis.

use std::time::Instant;

use anyhow::{Result, bail};
use breccia_testkit::redis::{Connection, Reply};

use crate::target::{Done, Outcome};
use crate::workload::{Operation, OperationKind};

/// A connection.
pub(crate) struct RespConnection {
    server: Connection,
    /// Whether each write waits until a replica has it.
    waits: bool,
}

impl RespConnection {
    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    /// If nobody listens there.
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        Ok(Self { server: Connection::open(address).await?, waits: false })
    }

    /// The same, with writes that wait until one replica has them.
    pub(crate) const fn waiting(mut self) -> Self {
        self.waits = true;
        self
    }

    /// Carries out the operations of a batch in one round trip, two if some of them read
    /// before they write.
    ///
    /// # Errors
    /// If the connection breaks.
    pub(crate) async fn execute(
        &mut self,
        batch: &[Operation],
        done: &mut Vec<Done>,
    ) -> Result<()> {
        self.send(batch).await?;
        self.receive(batch, done).await?;
        let second = |operation: &&Operation| operation.kind == OperationKind::ReadModifyWrite;
        for operation in batch.iter().filter(second) {
            self.write(operation);
        }
        self.server.send().await?;
        for (operation, done) in batch.iter().zip(done.iter_mut()) {
            if second(&operation) {
                let outcome = self.written().await?;
                let first = std::mem::replace(&mut done.outcome, Outcome::Done);
                *done = Done { at: Instant::now(), outcome: first.and(outcome) };
            }
        }
        Ok(())
    }

    /// Sends operations, of those that read before they write the read.
    ///
    /// # Errors
    /// If the connection breaks.
    pub(crate) async fn send(&mut self, batch: &[Operation]) -> Result<()> {
        for operation in batch {
            match operation.kind {
                OperationKind::Read | OperationKind::ReadModifyWrite => {
                    self.server.add::<&[u8]>(&[b"GET", &operation.key]);
                }
                OperationKind::Update | OperationKind::Insert => self.write(operation),
                OperationKind::Transfer => bail!("the Redis protocol does not support transfers"),
                OperationKind::Scan => {
                    bail!("the Redis protocol does not support scans in key order")
                }
            }
        }
        Ok(self.server.send().await?)
    }

    /// Receives the outcomes of operations that were sent.
    ///
    /// # Errors
    /// If the connection breaks.
    pub(crate) async fn receive(
        &mut self,
        batch: &[Operation],
        done: &mut Vec<Done>,
    ) -> Result<()> {
        for operation in batch {
            let outcome = match operation.kind {
                OperationKind::Update | OperationKind::Insert => self.written().await?,
                _ => outcome_of(self.server.reply().await?),
            };
            done.push(Done { at: Instant::now(), outcome });
        }
        Ok(())
    }

    fn write(&mut self, operation: &Operation) {
        self.server.add::<&[u8]>(&[b"SET", &operation.key, &operation.value]);
        if self.waits {
            self.server.add::<&[u8]>(&[b"WAIT", b"1", b"0"]);
        }
    }

    async fn written(&mut self) -> Result<Outcome> {
        let outcome = outcome_of(self.server.reply().await?);
        if !self.waits {
            return Ok(outcome);
        }
        let waited = match self.server.reply().await? {
            Reply::Number(0) => Outcome::Failed("no replica acknowledged the write".into()),
            reply => outcome_of(reply),
        };
        Ok(outcome.and(waited))
    }

    /// Asks which node leads which slots: the first slot, and the address.
    ///
    /// # Errors
    /// If the connection breaks, or the server is no cluster.
    pub(crate) async fn slots(&mut self) -> Result<Vec<(u16, String)>> {
        let replies = self.server.ask(&["CLUSTER", "SLOTS"]).await?;
        if !matches!(replies.first(), Some(Reply::Array(_))) {
            bail!("unexpected reply to CLUSTER SLOTS: {replies:?}");
        }
        // A range is an array of its first and last slot, and of nodes, which are arrays themselves.
        // The first node leads.
        let leaders = replies.windows(6).filter_map(|range| match range {
            [
                Reply::Array(_),
                Reply::Number(first),
                Reply::Number(_),
                Reply::Array(_),
                Reply::Value(host),
                Reply::Number(port),
            ] => {
                let host = String::from_utf8_lossy(host);
                Some((u16::try_from(*first).ok()?, format!("{host}:{port}")))
            }
            _ => None,
        });
        Ok(leaders.collect())
    }

    /// Asks for one line of `INFO server` or `CONFIG GET`, for the report.
    pub(crate) async fn describe(&mut self) -> Result<String> {
        let info = self.server.ask(&["INFO", "server"]).await?;
        let info = info.first().map(Reply::to_string).unwrap_or_default();
        let mut said: Vec<_> =
            info.lines().filter(|line| is_telling(line)).map(str::to_owned).collect();
        let pair = self.server.ask(&["CONFIG", "GET", "appendfsync"]).await?;
        let pair = pair.iter().filter(|reply| matches!(reply, Reply::Value(_)));
        let pair: Vec<String> = pair.map(Reply::to_string).collect();
        if !pair.is_empty() {
            said.push(pair.join(":"));
        }
        Ok(said.join(" "))
    }
}

fn is_telling(line: &str) -> bool {
    line.starts_with("redis_version:") || line.starts_with("breccia_version:")
}

fn outcome_of(reply: Reply) -> Outcome {
    match reply {
        Reply::Null => Outcome::Missing,
        Reply::Error(message) => Outcome::Failed(message),
        _ => Outcome::Done,
    }
}
