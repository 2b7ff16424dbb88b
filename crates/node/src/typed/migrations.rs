//! Publishes the definitions of a transaction block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use breccia_meta::rules::typed::migrations::{Migration, MigrationStep, Migrator, TableAlteration};
use breccia_meta::rules::typed::{Rename, Switch, TypedChange};
use breccia_meta::rules::{PassId, PassOrigin};
use breccia_meta::{MetaRefusal, MetaReply};
use breccia_schema::Schema;
use breccia_types::access::RoleChange;
use breccia_types::{RequestError, TableId, Timestamp};
use futures::future::BoxFuture;

use super::BlockTables;
use crate::base::meta::{random_pass_id, table_error};
use crate::base::names::{Binding, Lease, TableNames, write_of_step};
use crate::base::outcome::definite;

impl BlockTables {
    /// Collects the definitions of a block. Returns `None` if a table that must be empty is not.
    /// Writes to such tables wait from now on. The drafts of the `entailed` tables need no permission.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`], or any error of writing to the shards.
    pub fn migration<'a>(
        &'a self,
        names: &'a TableNames,
        entailed: &'a BTreeSet<TableId>,
    ) -> BoxFuture<'a, Result<Option<Migration>, RequestError>> {
        Box::pin(async move {
            let tables = &self.tables;
            tables.check_ready().await?;
            for name in names.all() {
                let loaded = names.holder(name).filter(|holder| holder.must_be_empty);
                let Some(copy) = loaded.and(names.copy(name)) else {
                    tables.catalog.check_rules_change(name).await?;
                    continue;
                };
                tables.catalog.check_writer(name)?;
                let Ok(live) = tables.meta.cluster.table(names.stored_name(name)) else {
                    return Ok(None);
                };
                match tables.freeze_if_empty(&live, copy).await {
                    Ok(true) => {}
                    Ok(false) | Err(RequestError::TableDropped { .. }) => return Ok(None),
                    Err(error) => return Err(definite(error)),
                }
            }
            let mut alterations = Vec::new();
            for (table, name) in Vec::from_iter(names.altered()) {
                if !entailed.contains(&table) {
                    tables.catalog.check_rules_change(name).await?;
                }
                alterations.extend(self.alteration(names, table));
            }
            Ok(Some(Migration {
                switches: switches(names),
                renames: renames(names),
                alterations,
                leases: leases(names).filter(|it| it.is_sent()).map(|it| it.id).collect(),
                roles: names.roles.clone(),
            }))
        })
    }

    /// Publishes a migration that no rows accompany. Returns `false` and changes nothing if a table
    /// has changed, or if a copy or a draft has expired.
    ///
    /// # Errors
    /// Only after [`RequestError::OutcomeUnknown`] or [`RequestError::DeadlineExceeded`] may the
    /// migration be published.
    pub fn publish<'a>(
        &'a self,
        names: &'a TableNames,
        migration: Migration,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(self.conclude(names, MigrationStep::Publish(Box::new(migration))))
    }

    /// Prepares a migration that commits rows in the tables with the names in `written`, and returns
    /// its number. Returns `None` where [`BlockTables::publish`] would return `false`.
    ///
    /// # Errors
    /// Any error of writing to the shards. The migration is then discarded after its transaction.
    pub fn prepare(
        &self,
        migration: Migration,
        owner: Migrator,
        written: BTreeSet<String>,
    ) -> BoxFuture<'_, Result<Option<u64>, RequestError>> {
        Box::pin(async move {
            let step = MigrationStep::Prepare { migration: Box::new(migration), owner, written };
            if !is_done(self.tables.catalog.change_audited(&write_of_step(step)).await?)? {
                return Ok(None);
            }
            let state = self.tables.meta.cluster.known_state()?;
            let own = state.rules.migrations.prepared.as_ref().filter(|it| it.owner == owner);
            self.tables.catalog.install_rules().await?;
            Ok(own.map(|it| it.number))
        })
    }

    /// Publishes or discards a prepared migration, according to its verdict. If this fails, its
    /// tables stay fenced until the meta shard's leader has done so.
    pub fn finish<'a>(
        &'a self,
        names: &'a TableNames,
        number: u64,
        committed_at: Option<Timestamp>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Err(error) =
                self.conclude(names, MigrationStep::Finish { number, committed_at }).await
            {
                tracing::warn!(%error, "leaving a migration to the leader of the meta shard");
            }
        })
    }

    /// Returns the pass that rewrites the rows of a table, if one is running.
    #[must_use]
    pub fn running_pass(&self, table: TableId) -> Option<PassId> {
        let state = self.tables.meta.cluster.state()?;
        let pass = state.rules.running_passes().find(|pass| pass.origin.table == table);
        pass.filter(|pass| !pass.kind.is_edit()).map(|pass| pass.origin.id)
    }

    fn alteration(&self, names: &TableNames, table: TableId) -> Option<TableAlteration> {
        let draft = names.drafts.get(&table)?;
        Some(TableAlteration {
            origin: PassOrigin {
                id: random_pass_id(),
                statement: None,
                user: self.tables.catalog.user().unwrap_or_default().to_owned(),
                name: draft.name.clone(),
                table,
            },
            revision: draft.revision,
            former_indexes: draft.former_indexes.clone(),
            schema: names.schema(table).map(|schema| Schema::clone(schema)),
            indexes: draft.indexes.clone(),
        })
    }

    async fn conclude(
        &self,
        names: &TableNames,
        step: MigrationStep,
    ) -> Result<bool, RequestError> {
        let changed = names.all().chain(names.altered().map(|(_, name)| name));
        let changed = changed.map(str::to_owned).collect();
        let is_done = is_done(self.tables.switch_now(TypedChange::Migrate(step), changed).await?)?;
        if is_done {
            leases(names).for_each(|lease| lease.installed.store(Lease::UNSENT, Ordering::Relaxed));
        }
        Ok(is_done)
    }
}

fn switches(names: &TableNames) -> BTreeMap<String, Switch> {
    let switches = names.bindings.iter().filter_map(|(name, Binding { dropped, holder })| {
        let in_place = holder.as_ref().filter(|holder| holder.stored_name == *name);
        let live = dropped.or(in_place.and_then(|holder| holder.live));
        let copy = names.copy(name);
        live.or(copy).map(|_| (name.clone(), Switch { live, copy }))
    });
    switches.collect()
}

fn renames(names: &TableNames) -> Vec<Rename> {
    let renames = names.all().filter_map(|to| {
        let holder = names.holder(to).filter(|holder| holder.stored_name != to)?;
        Some(Rename { table: holder.live?, from: holder.stored_name.clone(), to: to.to_owned() })
    });
    renames.collect()
}

fn leases(names: &TableNames) -> impl Iterator<Item = &Lease> {
    names.drafts.values().filter_map(|draft| Some(&*draft.schema.as_ref()?.1))
}

fn is_done(reply: MetaReply) -> Result<bool, RequestError> {
    match reply {
        MetaReply::Refused { refusal: MetaRefusal::Superseded } => Ok(false),
        MetaReply::Refused { refusal } => Err(table_error("", refusal)),
        _ => Ok(true),
    }
}

/// Describes a step for the audit log.
pub(super) fn action(step: &MigrationStep) -> String {
    match step {
        MigrationStep::Draft { .. } | MigrationStep::EndDraft(_) => "update a draft".to_owned(),
        MigrationStep::Publish(migration) => describe(migration),
        MigrationStep::Prepare { migration, .. } => format!("prepare to {}", describe(migration)),
        MigrationStep::Finish { committed_at: Some(_), .. } => {
            "commit the prepared changes".to_owned()
        }
        MigrationStep::Finish { .. } => "roll back the prepared changes".to_owned(),
    }
}

fn describe(migration: &Migration) -> String {
    let switches = migration.switches.iter().map(|(name, switch)| match switch {
        Switch { copy: None, .. } => format!("drop table {name}"),
        Switch { live: None, .. } => format!("create table {name}"),
        Switch { .. } => format!("replace table {name}"),
    });
    let alterations =
        migration.alterations.iter().map(|it| format!("alter table {}", it.origin.name));
    let renames =
        migration.renames.iter().map(|it| format!("rename table {} to {}", it.from, it.to));
    let roles = migration.roles.iter().map(|change| match change {
        RoleChange::Create(name) => format!("create user {name}"),
        RoleChange::Remove(name) => format!("remove user {name}"),
        RoleChange::Change(name, change) => format!("change user {name}: {}", change.action()),
    });
    Vec::from_iter(switches.chain(renames).chain(alterations).chain(roles)).join(", ")
}
