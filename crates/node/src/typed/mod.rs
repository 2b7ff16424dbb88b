//! Creates, truncates, drops and loads tables for SQL statements, and hands out identities.

mod blocks;
mod copies;
mod drafts;
mod identities;
mod migrations;

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_meta::rules::RulesChange;
use breccia_meta::rules::typed::TypedChange;
pub use breccia_meta::rules::typed::migrations::Migration;
pub use breccia_meta::rules::typed::{Definition, RestoredSchema};
use breccia_meta::{ClusterState, MetaRefusal, MetaReply, MetaWrite};
use breccia_schema::{Change, Error, Object, Schema, SqlState, violation};
use breccia_shard::rules::TableRules;
use breccia_types::limits::{FEED_RETENTION_MIN, KEPT_FOR_MAX};
use breccia_types::redis::Database;
use breccia_types::table::{RowKind, check_name, check_object_name, staged_name};
use breccia_types::{RequestError, ShardId, Table, TableId, TableOptions};
use futures::future::BoxFuture;

pub use self::blocks::{BlockTables, CopyPurpose};
pub use self::copies::PrivateCopy;
pub use self::identities::Counted;
pub(crate) use self::identities::Reservations;
use crate::base::catalog::Catalog;
use crate::base::meta::{MetaLog, table_error, unexpected};
pub use crate::base::names::TableNames;
use crate::base::outcome::{after_change, definite};
use crate::base::{context, objects};
pub use crate::transactions::Verdict;

/// The maximum size of a schema as JSON, when it enters the catalog.
const SCHEMA_BYTES_MAX: usize = 1 << 20;

const BUSY: RequestError = RequestError::Busy { shard: ShardId::META };

/// The typed tables of a cluster, accessed with the permissions of one caller; see
/// [`Node::typed_tables`](crate::Node::typed_tables). It keeps the node open.
///
/// A change needs every shard. It has had no effect after any error other than
/// [`RequestError::OutcomeUnknown`] or [`RequestError::DeadlineExceeded`].
#[derive(Clone)]
pub struct TypedTables {
    pub(crate) catalog: Arc<dyn Catalog>,
    pub(crate) meta: MetaLog,
    pub(crate) reservations: Arc<Reservations>,
}

impl TypedTables {
    /// Creates a typed table. No lookup returns it before every shard enforces its schema.
    ///
    /// # Errors
    /// [`RequestError::Violation`] for an invalid schema, or as
    /// [`Node::create_table`](crate::Node::create_table).
    pub fn create<'a>(
        &'a self,
        name: &'a str,
        definition: Definition,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.check_new(name, &definition).await?;
            let create =
                TypedChange::Create { name: name.to_owned(), definition: Box::new(definition) };
            table_of(name, self.switch(create, vec![name.to_owned()]).await?)?.ok_or(BUSY)
        })
    }

    /// Creates a typed table with the schema of an export. Its identities continue above the
    /// export's counters.
    ///
    /// # Errors
    /// As [`TypedTables::create`] and [`TypedTables::raise_identity`].
    #[doc(hidden)]
    pub fn create_exported<'a>(
        &'a self,
        name: &'a str,
        options: TableOptions,
        exported: RestoredSchema,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            let state = self.meta.cluster.known_state()?;
            let RestoredSchema { schema, counters } = standalone(&state, name, exported);
            let definition = Definition { options, schema: schema.clone(), feed: None };
            let table = self.create(name, definition).await?;
            for column in schema.columns.iter().filter(|column| column.identity.is_some()) {
                if let Some(counter) = counters.iter().find(|it| it.column == column.id.0) {
                    let raising = self.raise_identity(&table, &column.name, counter.last);
                    raising.await.map_err(after_change)?;
                }
            }
            Ok(table)
        })
    }

    /// Deletes all rows of several tables at once, whether or not they are typed. The tables get
    /// new ids, and their feeds restart.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] during a schema change, or as [`TypedTables::drop`].
    pub fn truncate<'a>(
        &'a self,
        names: &'a [String],
        restarts_identities: bool,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let distinct = self.check_existing(names).await?;
            self.switch_all(TypedChange::Truncate { names: distinct, restarts_identities }, names)
                .await
        })
    }

    /// Drops all of these tables or none, whether or not they are typed.
    ///
    /// # Errors
    /// As [`Node::drop_table`](crate::Node::drop_table).
    pub fn drop<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let distinct = self.check_existing(names).await?;
            self.switch_all(TypedChange::Drop { names: distinct }, names).await
        })
    }

    /// Whether a table has no rows and no versions at the moment. The caller needs the permission
    /// `write` for some of its keys.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`], or any error of reading the shards.
    pub fn is_empty<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            self.catalog.check_writer(&table.name)?;
            self.catalog.stores_nothing(table).await
        })
    }

    /// Gives a staged copy the schema that its rows had in a backup, or removes the schema that it
    /// has inherited. The rows are not checked before the table's next rewrite or check.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`] if the staged copy has another id, or as
    /// [`TypedTables::create`].
    pub fn restore_schema<'a>(
        &'a self,
        name: &'a str,
        staged: TableId,
        restored: Option<RestoredSchema>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.catalog.check_rules_change(name).await?;
            let view = &self.meta.cluster;
            let copy = view.table(&staged_name(name))?;
            let state = view.known_state()?;
            let live = state.tables.get(name).and_then(|live| state.schema(live.id));
            match &restored {
                Some(it) if it.counters.len() > it.schema.columns.len() => {
                    return Err(RequestError::rejected(
                        "the schema has more counters than columns",
                    ));
                }
                Some(it) => {
                    // Whether the rows turn out to fit the schema reveals their values.
                    self.catalog.check_prefix(&copy, b"")?;
                    check_schema(&copy.options, &it.schema)?;
                }
                None if live.or(state.schema(staged)).is_none() => return Ok(()),
                None => {}
            }
            let restored = restored.map(|it| Box::new(standalone(&state, name, it)));
            let restore = TypedChange::Restore { name: name.to_owned(), staged, restored };
            self.switch_all(restore, std::slice::from_ref(&copy.name)).await
        })
    }

    async fn check_new(&self, name: &str, definition: &Definition) -> Result<(), RequestError> {
        self.check_definition(name, definition).await?;
        if self.meta.cluster.table(name).is_ok() {
            return Err(RequestError::TableExists { name: name.to_owned() });
        }
        self.catalog.fence_predecessors(name).await
    }

    async fn check_definition(
        &self,
        name: &str,
        definition: &Definition,
    ) -> Result<(), RequestError> {
        self.catalog.check_rules_change(name).await?;
        if definition.schema.object == Some(Object::Namespace) {
            check_object_name(name)?;
        } else {
            check_name(name)?;
        }
        definition.options.check()?;
        check_schema(&definition.options, &definition.schema)?;
        if definition.feed.is_some_and(|it| !(FEED_RETENTION_MIN..=KEPT_FOR_MAX).contains(&it)) {
            let reason = "it must be between one second and ten years".to_owned();
            return Err(RequestError::InvalidArgument { argument: "changes", reason });
        }
        Ok(())
    }

    /// Checks that the caller may empty or drop these tables, and returns each name once.
    async fn check_existing(&self, names: &[String]) -> Result<BTreeSet<String>, RequestError> {
        let distinct: BTreeSet<_> = names.iter().cloned().collect();
        for name in &distinct {
            self.catalog.check_rules_change(name).await?;
            if Database::named(name).is_some() {
                return Err(RequestError::TableProtected { name: name.clone() });
            }
            if let Some(service) = self.meta.cluster.owner(self.meta.cluster.table(name)?.id) {
                let reason = format!("table {name:?} belongs to the service {service}");
                return Err(RequestError::rejected(reason));
            }
            self.catalog.fence_predecessors(name).await?;
        }
        Ok(distinct)
    }

    /// Checks that a change can be finished. Otherwise, it would make its tables unavailable.
    async fn check_ready(&self) -> Result<(), RequestError> {
        self.catalog.check_changeable()?;
        // Every shard ignores these empty rules, but must commit them.
        self.catalog.send_rules(&TableRules::default()).await.map_err(definite)
    }

    async fn switch_all(&self, change: TypedChange, names: &[String]) -> Result<(), RequestError> {
        match self.switch(change, names.to_vec()).await? {
            MetaReply::Refused { refusal } => Err(table_error(&names.join(", "), refusal)),
            _ => Ok(()),
        }
    }

    /// Applies a change, and waits until every shard knows what has become of these names.
    async fn switch(
        &self,
        typed: TypedChange,
        names: Vec<String>,
    ) -> Result<MetaReply, RequestError> {
        self.check_ready().await?;
        self.switch_now(typed, names).await
    }

    /// Like [`TypedTables::switch`], for a caller that has checked that the shards are ready.
    async fn switch_now(
        &self,
        typed: TypedChange,
        names: Vec<String>,
    ) -> Result<MetaReply, RequestError> {
        let catalog = Arc::clone(&self.catalog);
        // Use a separate task, so that a disconnecting client cannot interrupt the switch.
        let switching = tokio::spawn(context::detached(async move {
            let reply = catalog.change_audited(&write_of(typed)).await?;
            if !matches!(reply, MetaReply::Refused { .. }) {
                for name in &names {
                    catalog.fence_predecessors(name).await?;
                }
                catalog.finish_changes().await;
            }
            Ok::<_, RequestError>(reply)
        }));
        switching.await.unwrap_or(Err(RequestError::ShuttingDown)).map_err(after_change)
    }
}

/// Removes what refers to other tables, which an export or the restore of one table does not bring.
fn standalone(state: &ClusterState, name: &str, restored: RestoredSchema) -> RestoredSchema {
    let schema = Schema { object: None, owner: None, ..restored.schema.unlinked() };
    RestoredSchema { schema: objects::fitted(state, name, schema), ..restored }
}

fn check_schema(options: &TableOptions, schema: &Schema) -> Result<(), RequestError> {
    schema.validate().map_err(|error| RequestError::Violation(violation(&error, &[])))?;
    let reason = if options.kind.row_kind() == RowKind::Monoid {
        "a monoid table cannot have one".to_owned()
    } else if schema.change.is_some() {
        "it has a change in progress".to_owned()
    } else if schema.revision > u64::from(u32::MAX / 2) {
        "its revision is too high".to_owned()
    } else {
        return check_schema_size(schema);
    };
    Err(RequestError::InvalidArgument { argument: "schema", reason })
}

/// Checks the size of a schema, or of the one to which its check leads. Every command that installs
/// the rules must fit the log, and a restore must accept every schema.
pub(crate) fn check_schema_size(schema: &Schema) -> Result<(), RequestError> {
    if let Some(Change::Check { target }) = &schema.change {
        return check_schema_size(target);
    }
    if serde_json::to_vec(schema).map_err(RequestError::internal)?.len() <= SCHEMA_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the table's schema would be larger than {SCHEMA_BYTES_MAX} bytes");
    Err(violation(&Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message), &[]).into())
}

const fn write_of(typed: TypedChange) -> MetaWrite {
    MetaWrite::Rules { change: RulesChange::Typed { typed } }
}

/// Returns the table of a reply, or `None` if a concurrent change came first.
fn table_of(name: &str, reply: MetaReply) -> Result<Option<Arc<Table>>, RequestError> {
    match reply {
        MetaReply::Table { table } => Ok(Some(Arc::new(table))),
        MetaReply::Refused { refusal: MetaRefusal::Superseded } => Ok(None),
        MetaReply::Refused { refusal } => Err(table_error(name, refusal)),
        other => Err(unexpected(&other)),
    }
}

/// Describes a change for the audit log.
pub(crate) fn action(change: &TypedChange) -> String {
    let list = |names: &BTreeSet<String>| Vec::from_iter(names.iter().cloned()).join(", ");
    match change {
        TypedChange::Create { name, .. } => format!("create table {name}"),
        TypedChange::Truncate { names, .. } => format!("truncate table {}", list(names)),
        TypedChange::Drop { names } => format!("drop table {}", list(names)),
        TypedChange::Restore { name, .. } => format!("restore the schema of table {name}"),
        TypedChange::Stage { name, .. } => format!("stage a private copy of table {name}"),
        TypedChange::Publish { name, .. } => format!("publish a private copy of table {name}"),
        TypedChange::Block(change) => blocks::action(change),
        TypedChange::Migrate(step) => migrations::action(step),
        TypedChange::Count { name, .. } => format!("set an identity of table {name}"),
        TypedChange::Renew(copy) | TypedChange::Freeze(copy) | TypedChange::Discard(copy) => {
            format!("update the private copy {copy}")
        }
    }
}
