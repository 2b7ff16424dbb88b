//! Transactions whose commands are listed explicitly.

use breccia_api::v1;
use breccia_api::v1::transaction_command::{Check, Step};
use breccia_types::{Slot, Timestamp};
use bytes::Bytes;

use crate::batch::Command;
use crate::call::send_multiplexed;
use crate::client::Client;
use crate::error::Error;
use crate::request::{Caller, Operation, Request, WriteOperation};
use crate::table::Table;

const PATH: &str = "/breccia.v1.KeyValue/Transact";

/// Applies commands on any keys and tables atomically. Returns the timestamp of the commit.
#[derive(Debug, Clone, Default)]
pub struct Transact {
    /// The slot of the first command. Its shard decides, so its leader is the best coordinator.
    home: Option<Slot>,
    commands: Vec<v1::TransactionCommand>,
}

impl Client {
    /// Starts a list of commands that are applied together or not at all. Guards see the rows as
    /// they were before the transaction, and writes are applied in order. The limits are 100,000
    /// commands and 16 MiB. To compute writes from reads, use [`Client::transaction`].
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), breccia_client::Error> {
    /// let shops = client.table("shops").await?;
    /// let orders = client.table("orders").await?;
    /// client.transact().check(&shops, "7", Some("open".into())).put(&orders, "17", "shoe").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::GuardFailed`](crate::Code::GuardFailed) if a check or a
    /// compare-and-set finds another value.
    pub fn transact(&self) -> Request<Transact> {
        self.request(Transact::default())
    }
}

impl Request<Transact> {
    /// Requires that a row has this value or, with `None`, that it does not exist.
    pub fn check(mut self, table: &Table, key: impl AsRef<[u8]>, expected: Option<Bytes>) -> Self {
        self.operation.check(table, Bytes::copy_from_slice(key.as_ref()), expected);
        self
    }

    /// Adds a [`Command::put`].
    pub fn put(self, table: &Table, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        self.command(table, Command::put(key, value))
    }

    /// Adds a [`Command::delete`].
    pub fn delete(self, table: &Table, key: impl AsRef<[u8]>) -> Self {
        self.command(table, Command::delete(key))
    }

    /// Adds a [`Command::compare_and_set`].
    pub fn compare_and_set(
        self,
        table: &Table,
        key: impl AsRef<[u8]>,
        expected: Option<Bytes>,
        new: Option<Bytes>,
    ) -> Self {
        self.command(table, Command::compare_and_set(key, expected, new))
    }

    /// Adds a [`Command::merge`].
    pub fn merge(self, table: &Table, key: impl AsRef<[u8]>, operand: impl Into<Bytes>) -> Self {
        self.command(table, Command::merge(key, operand))
    }

    /// Adds any command, such as a put with a time to live or a version.
    pub fn command(mut self, table: &Table, command: Command) -> Self {
        self.operation.write(table, command);
        self
    }
}

impl Transact {
    pub(crate) fn check(&mut self, table: &Table, key: Bytes, expected: Option<Bytes>) {
        self.home.get_or_insert_with(|| table.slot(&key));
        self.push(table, Step::Check(Check { key, expected }));
    }

    pub(crate) fn write(&mut self, table: &Table, command: Command) {
        self.home.get_or_insert_with(|| table.slot(command.key()));
        self.push(table, Step::Write(command.into_message()));
    }

    /// Whether the transaction writes, or has several checks that must hold together.
    pub(crate) fn needs_commit(&self) -> bool {
        self.commands.len() > 1 || self.has_writes()
    }

    fn push(&mut self, table: &Table, step: Step) {
        self.commands.push(v1::TransactionCommand { table: table.name(), step: Some(step) });
    }

    fn has_writes(&self) -> bool {
        self.commands.iter().any(|command| matches!(command.step, Some(Step::Write(_))))
    }
}

impl WriteOperation for Transact {}

impl Operation for Transact {
    type Answer = Timestamp;

    async fn run(self, caller: Caller) -> Result<Timestamp, Error> {
        let mut request_id = Bytes::new();
        let call = if self.has_writes() || caller.request_id.is_some() {
            let (id, call) = caller.writing(self.home);
            request_id = Bytes::copy_from_slice(id.as_bytes());
            call
        } else {
            // Checks can be repeated, so the shard need not remember them.
            caller.reading(self.home)
        };
        let message = v1::TransactRequest { request_id, commands: self.commands };
        let response: v1::TransactResponse =
            send_multiplexed(&caller.cluster, &call, PATH, message).await?;
        Ok(Timestamp::from_micros(response.committed_at_micros))
    }
}
