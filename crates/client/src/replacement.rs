//! The operations that replace all rows of a table at once.

use std::time::Duration;

use breccia_api::{millis, v1};
use breccia_types::{TableId, TableOptions, Timestamp};
use prost::Message;

use crate::client::Client;
use crate::error::Error;
use crate::request::{Caller, Operation, Request};
use crate::retry::Repetition;
use crate::table::Table;
use crate::tables::{TableDescription, described};

/// Creates the staged copy of a table, and opens it.
#[derive(Debug, Clone)]
pub struct StageTable(v1::StageRequest);

/// Gives a staged copy the schema of a backup.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct RestoreSchema(v1::RestoreSchemaRequest);

/// Gives a table's name to its staged copy.
#[derive(Debug, Clone)]
pub struct PublishTable {
    message: v1::PublishRequest,
    if_absent: bool,
}

/// Records that a load into a staged copy begins or has finished.
#[derive(Debug, Clone)]
pub struct RecordLoad(v1::RecordLoadRequest);

/// Brings back the rows that the last publish replaced.
#[derive(Debug, Clone)]
pub struct RollBackTable(v1::RollbackRequest);

/// Lists the previous copies of tables.
#[derive(Debug, Clone)]
pub struct ListPrevious;

/// The result of a publish or a rollback.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Switched {
    /// The table that is now live.
    pub table: TableDescription,
    /// How long the switch took. Requests for the table waited at most about this long.
    pub pause: Duration,
    /// Until when the replaced rows are kept, if they are.
    pub kept_until: Option<Timestamp>,
    /// The loads into the published copy that had not finished, so that it may lack rows.
    pub unfinished_loads: Vec<String>,
}

/// The rows that a publish has replaced.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct PreviousCopy {
    /// The copy, whose name is that of the live table followed by `:previous`.
    pub table: TableDescription,
    /// When the copy will be dropped.
    pub kept_until: Timestamp,
}

impl Client {
    /// Creates the empty table `NAME:next`, with the options of the live table if that exists. Load
    /// it like any table, and then publish it.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), breccia_client::Error> {
    /// let staged = client.stage_table("offers").discard().await?;
    /// staged.put("shoe", r#"{"price":74.9}"#).await?;
    /// client.publish_table("offers").staged(staged.description().id).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn stage_table(&self, name: &str) -> Request<StageTable> {
        self.request(StageTable(v1::StageRequest { table: name.to_owned(), ..Default::default() }))
    }

    /// Gives a staged copy the schema of a backup, or none. Only `breccia backup restore` needs
    /// this.
    #[doc(hidden)]
    pub fn restore_schema(
        &self,
        name: &str,
        staged: TableId,
        schema: Option<String>,
    ) -> Request<RestoreSchema> {
        let table = name.to_owned();
        self.request(RestoreSchema(v1::RestoreSchemaRequest {
            table,
            staged_id: staged.get(),
            schema,
        }))
    }

    /// Gives a table's name to its staged copy. Every request sees the old rows or the new ones.
    pub fn publish_table(&self, name: &str) -> Request<PublishTable> {
        let message = v1::PublishRequest { table: name.to_owned(), ..Default::default() };
        self.request(PublishTable { message, if_absent: false })
    }

    /// Records that a load into the staged copy of the table `name` begins. A publish is then
    /// rejected until the request is repeated with `finished`.
    /// `load` names the load in at most 256 bytes.
    pub fn record_load(&self, name: &str, staged: TableId, load: &str) -> Request<RecordLoad> {
        self.request(RecordLoad(v1::RecordLoadRequest {
            table: name.to_owned(),
            staged_id: staged.get(),
            load: load.to_owned(),
            ..Default::default()
        }))
    }

    /// Brings back the rows that the last publish replaced, and drops the live ones.
    pub fn roll_back_table(&self, name: &str) -> Request<RollBackTable> {
        let table = name.to_owned();
        self.request(RollBackTable(v1::RollbackRequest { table, ..Default::default() }))
    }

    /// Lists the previous copies that the caller may see, sorted by name.
    pub fn previous_copies(&self) -> Request<ListPrevious> {
        self.request(ListPrevious)
    }
}

impl Request<StageTable> {
    /// Sets all options of the copy.
    pub fn options(mut self, options: &TableOptions) -> Self {
        self.operation.0.options = Some(options.into());
        self
    }

    /// Drops an existing staged copy, which is otherwise an error.
    pub const fn discard(mut self) -> Self {
        self.operation.0.discard = true;
        self
    }
}

impl Request<PublishTable> {
    /// Sets how long the replaced rows are kept for a rollback. The default is one day.
    pub fn keep_previous(mut self, duration: Duration) -> Self {
        self.operation.message.keep_previous_ms = Some(millis(duration));
        self
    }

    /// Publishes the staged copy even if it has no rows.
    pub const fn allow_empty(mut self) -> Self {
        self.operation.message.allow_empty = true;
        self
    }

    /// Publishes only the staged copy with this id. The client can then retry the request.
    pub const fn staged(mut self, id: TableId) -> Self {
        self.operation.message.staged_id = Some(id.get());
        self
    }

    /// Publishes the staged copy even if a load into it has not finished.
    pub const fn allow_unfinished(mut self) -> Self {
        self.operation.message.allow_unfinished = true;
        self
    }

    /// Discards the writes to the live table since the copy was staged, which are otherwise an error.
    pub const fn discard_writes(mut self) -> Self {
        self.operation.message.discard_writes = true;
        self
    }

    /// Fails with [`Code::TableExists`](crate::Code::TableExists) instead of replacing a table.
    pub const fn if_absent(mut self) -> Self {
        self.operation.if_absent = true;
        self
    }
}

impl Request<RecordLoad> {
    /// Records the end of the load instead of its beginning.
    pub const fn finished(mut self) -> Self {
        self.operation.0.finished = true;
        self
    }
}

impl Request<RollBackTable> {
    /// Brings back only the previous copy with this id. The client can then retry the request.
    pub const fn previous(mut self, id: TableId) -> Self {
        self.operation.0.previous_id = Some(id.get());
        self
    }

    /// Discards the writes and schema changes since the publish, which are otherwise an error.
    pub const fn discard_writes(mut self) -> Self {
        self.operation.0.discard_writes = true;
        self
    }
}

impl Operation for StageTable {
    type Answer = Table;

    async fn run(self, caller: Caller) -> Result<Table, Error> {
        let staged = caller.ask(Repetition::Harmful, self.0, |node, request| async move {
            node.unary("/breccia.v1.Replacement/Stage", request).await
        });
        let staged = described(staged.await?)?;
        Ok(Table::new(caller.cluster, staged))
    }
}

impl Operation for PublishTable {
    type Answer = Switched;

    async fn run(self, caller: Caller) -> Result<Switched, Error> {
        let Self { message, if_absent } = self;
        let staged = message.staged_id;
        if !if_absent {
            return switch(&caller, "/breccia.v1.Replacement/Publish", staged, message).await;
        }
        let message = v1::PublishIfRequest { publish: Some(message), if_absent };
        switch(&caller, "/breccia.v1.Replacement/PublishIf", staged, message).await
    }
}

impl Operation for RecordLoad {
    type Answer = ();

    async fn run(self, caller: Caller) -> Result<(), Error> {
        let response = caller.ask(Repetition::Harmless, self.0, |node, request| async move {
            node.unary("/breccia.v1.Replacement/RecordLoad", request).await
        });
        response.await.map(|_: v1::RecordLoadResponse| ())
    }
}

impl Operation for RestoreSchema {
    type Answer = ();

    async fn run(self, caller: Caller) -> Result<(), Error> {
        let response = caller.ask(Repetition::Harmless, self.0, |node, request| async move {
            node.unary("/breccia.v1.Replacement/RestoreSchema", request).await
        });
        let v1::RestoreSchemaResponse {} = response.await?;
        Ok(())
    }
}

impl Operation for RollBackTable {
    type Answer = Switched;

    async fn run(self, caller: Caller) -> Result<Switched, Error> {
        switch(&caller, "/breccia.v1.Replacement/Rollback", self.0.previous_id, self.0).await
    }
}

/// Sends a request that makes a copy live. It is idempotent only if it names the copy's id.
async fn switch(
    caller: &Caller,
    path: &'static str,
    copy: Option<u32>,
    message: impl Message + Clone + 'static,
) -> Result<Switched, Error> {
    let repetition =
        copy.map_or(Repetition::Harmful, |_| Repetition::Recognised { request_id: None });
    let response = caller.ask(repetition, message, |node, request| async move {
        node.unary::<_, v1::SwitchResponse>(path, request).await
    });
    let response = response.await?;
    Ok(Switched {
        table: described(response.table.unwrap_or_default())?,
        pause: Duration::from_millis(response.pause_ms),
        kept_until: response.previous_kept_until_micros.map(Timestamp::from_micros),
        unfinished_loads: response.unfinished_loads,
    })
}

impl Operation for ListPrevious {
    type Answer = Vec<PreviousCopy>;

    async fn run(self, caller: Caller) -> Result<Self::Answer, Error> {
        let message = v1::ListPreviousRequest {};
        let listed = caller.ask(Repetition::Harmless, message, |node, request| async move {
            node.unary("/breccia.v1.Replacement/ListPrevious", request).await
        });
        let v1::ListPreviousResponse { copies, .. } = listed.await?;
        let copies = copies.into_iter().map(|copy| {
            let kept_until = Timestamp::from_micros(copy.kept_until_micros);
            Ok(PreviousCopy { table: described(copy.table.unwrap_or_default())?, kept_until })
        });
        copies.collect()
    }
}
