//! Stages, publishes and rolls back the copies of tables.

use std::time::Duration;

use breccia_types::table::{PREVIOUS_SUFFIX, staged_name};
use breccia_types::{Level, Table, TableId, TableOptions};

use super::{Changing, LoadStep, PreviousTable, drop_previous};
use crate::{MetaError, MetaRefusal, MetaReply, begin_drop, create, refused};

impl Changing<'_, '_, '_> {
    pub(super) fn stage(
        &mut self,
        name: &str,
        options: Option<TableOptions>,
        discard: bool,
    ) -> Result<MetaReply, MetaError> {
        let (live, staged) = (self.records.table(name)?, staged_name(name));
        if self.is_protected(live.as_ref())? {
            return Ok(refused(MetaRefusal::TableProtected));
        }
        if let Some(refusal) =
            self.unfinished_change(live.as_ref())?.or(self.bound_by_sql(live.as_ref())?)
        {
            return Ok(refusal);
        }
        if discard {
            begin_drop(self.records, &staged)?;
        }
        let options = options.or_else(|| live.as_ref().map(|live| live.options.clone()));
        let mut reply = create(self.records, staged, options.unwrap_or_default())?;
        if let MetaReply::Table { table } = &mut reply {
            self.rules.staged_at.insert(table.id, self.now);
            if let Some(live) = live {
                self.records.copy_inferred(live.id, table.id)?;
                self.inherit_schema(&live, table)?;
                self.stage_indexes(&live, table)?;
                if self.level >= Level::SAFE_DEFAULTS {
                    self.watch(table.id, live.id);
                    self.rules.switch(&table.name, self.now);
                }
            }
        }
        Ok(reply)
    }

    pub(super) fn record_load(
        &mut self,
        name: &str,
        id: TableId,
        load: String,
        step: LoadStep,
    ) -> Result<MetaReply, MetaError> {
        let staged = self.records.table(&staged_name(name))?.filter(|staged| staged.id == id);
        let Some(table) = staged else { return Ok(refused(MetaRefusal::UnknownTable)) };
        self.rules.loads.entry(id).or_default().record(load, step);
        Ok(MetaReply::Table { table })
    }

    pub(super) fn publish_if_absent(
        &mut self,
        name: &str,
        id: TableId,
    ) -> Result<MetaReply, MetaError> {
        if self.records.table(name)?.is_some_and(|live| live.id != id) {
            return Ok(refused(MetaRefusal::TableExists));
        }
        self.publish(name, id, Duration::ZERO, None)
    }

    pub(super) fn publish(
        &mut self,
        name: &str,
        id: TableId,
        keep: Duration,
        hold: Option<u64>,
    ) -> Result<MetaReply, MetaError> {
        let live = self.records.table(name)?;
        let staged = self.records.table(&staged_name(name))?.filter(|staged| staged.id == id);
        let staged = match self.check_switch(name, live.as_ref(), staged, id)? {
            Ok(staged) => staged,
            Err(reply) => return Ok(reply),
        };
        if let Some(refusal) = self.outdated_copy(live.as_ref(), &staged)? {
            return Ok(refusal);
        }
        if let Some(refusal) = self.broken_hold(live.as_ref(), &staged, hold)? {
            return Ok(refusal);
        }
        self.carry_counters(name, id)?;
        // Shards thaw the live table with the same revision that retires it.
        self.rules.end_watch(id, self.now);
        self.records.delete_table(&staged.name);
        self.rules.staged_at.remove(&id);
        self.rules.loads.remove(&id);
        drop_previous(self.records, name)?;
        let table = self.make_live(name, staged, live.as_ref());
        let Some(live) = live else { return Ok(MetaReply::Table { table }) };
        self.count_tables(-1)?;
        self.rules.wanted.retired.insert(live.id);
        if !keep.is_zero() {
            self.watch(live.id, id);
        }
        self.rules.switch(name, self.now);
        let retired = Table { name: format!("{name}{PREVIOUS_SUFFIX}"), ..live };
        let kept_until = self.now.saturating_add(keep);
        self.records.put_previous(name, &PreviousTable { table: retired, kept_until });
        if keep.is_zero() {
            drop_previous(self.records, name)?;
        }
        Ok(MetaReply::Table { table })
    }

    pub(super) fn roll_back(
        &mut self,
        name: &str,
        id: TableId,
        hold: Option<u64>,
    ) -> Result<MetaReply, MetaError> {
        let live = self.records.table(name)?;
        let previous = self.records.previous(name)?.map(|it| it.table).filter(|it| it.id == id);
        let previous = match self.check_switch(name, live.as_ref(), previous, id)? {
            Ok(previous) => previous,
            Err(reply) => return Ok(reply),
        };
        if let Some(refusal) = self.broken_hold(live.as_ref(), &previous, hold)? {
            return Ok(refusal);
        }
        self.carry_counters(name, id)?;
        self.rules.end_watch(id, self.now);
        // The table that returns has been retired since before any copy was staged.
        if let Some(staged) = self.records.table(&staged_name(name))?
            && self.rules.watches.of(staged.id).is_some()
        {
            self.watch(staged.id, id);
        }
        self.records.delete_previous(name);
        begin_drop(self.records, name)?;
        self.count_tables(1)?;
        let table = self.make_live(name, previous, live.as_ref());
        match live {
            Some(live) => {
                if self.level >= Level::SAFE_DEFAULTS {
                    // A shard may thaw the table before it drops it.
                    self.rules.wanted.retired.insert(live.id);
                    self.rules.revise(self.now);
                }
                self.keep_indexes(&live, &table)?;
                self.rules.returning.insert(live.id, (id, name.to_owned()));
            }
            None => {
                self.rules.wanted.retired.remove(&id);
                self.rules.switch(name, self.now);
            }
        }
        Ok(MetaReply::Table { table })
    }

    /// Returns the copy with this id if it may become live now, and otherwise the reply. A switch
    /// that has already happened succeeds again.
    fn check_switch(
        &self,
        name: &str,
        live: Option<&Table>,
        copy: Option<Table>,
        id: TableId,
    ) -> Result<Result<Table, MetaReply>, MetaError> {
        Ok(match (live, copy) {
            (Some(live), _) if live.id == id => Err(MetaReply::Table { table: live.clone() }),
            (_, None) => Err(refused(MetaRefusal::UnknownTable)),
            _ if self.is_protected(live)? => Err(refused(MetaRefusal::TableProtected)),
            _ if self.rules.is_switching(name) => Err(refused(MetaRefusal::Superseded)),
            (_, Some(copy)) => {
                self.unfinished_change(live)?.or(self.bound_by_sql(live)?).map_or(Ok(copy), Err)
            }
        })
    }

    /// Gives the name to a copy, together with the feed setting of the table that it replaces.
    pub(super) fn make_live(&mut self, name: &str, copy: Table, replaced: Option<&Table>) -> Table {
        let table = Table { name: name.to_owned(), ..copy };
        self.records.put_table(&table);
        if let Some(replaced) = replaced {
            self.rules.set_feed(&table, self.rules.retention(replaced.id), self.now);
            let former = replaced.options.partition;
            if self.level >= Level::TRANSACTIONS && former != table.options.partition {
                self.rules.former_partitions.record(name, former, self.now);
            }
        }
        table
    }

    pub(super) fn expire(&mut self) -> Result<MetaReply, MetaError> {
        self.discard_expired(self.now)?;
        self.release_expired();
        for PreviousTable { table, kept_until } in self.records.all_previous()? {
            if let Some(name) = table.name.strip_suffix(PREVIOUS_SUFFIX)
                && kept_until <= self.now
            {
                drop_previous(self.records, name)?;
            }
        }
        Ok(MetaReply::Done)
    }
}
