//! Runs `alter table` inside a transaction block, which holds the table's lock.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_node::typed::{CopyPurpose, TableNames};
use breccia_node::{Consistency, Identity};
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::ddl::{SchemaChange, expiring_parent};
use breccia_postgres_values::Error;
use breccia_schema::{Change, Schema, UniqueValue, error_of};
use breccia_shard::typed::RowCodec;
use breccia_types::kv::{Row, Scan};
use breccia_types::lock::TableMode;
use breccia_types::{Right, Table, TableKind};
use bytes::Bytes;

use super::block::{Block, needs_autocommit};
use super::locks::only_validates;
use super::stored::{Conversion, PAGE_ROWS, StoredRows};
use super::{Failure, adds_unvalidated_check};
use crate::errors::definite;
use crate::progress::Notices;

type Result<T> = std::result::Result<T, Failure>;

const VERSIONS_HINT: &str =
    "Older versions of a row must satisfy a constraint too. Give a new column a default.";

impl Block<'_> {
    pub(super) async fn alter(&self, view: &mut TableNames, change: SchemaChange) -> Result<()> {
        let table = self.statements.table_to_alter(&change.table).await?;
        let before = change.table.schema.as_ref().ok_or(Failure::Outdated)?;
        let copies = matches!(change.schema.change, Some(Change::Rekey { .. }));
        let adds_constraint = matches!(change.schema.change, Some(Change::Check { .. }));
        let target = if copies || adds_constraint {
            change.schema.advanced()
        } else {
            change.schema.clone()
        };
        let tables = self.tables;
        self.check_identities(&table, before, &target)?;
        let converts = !target.rewrites().is_empty();
        // The shards would compute the entries of an index with the old types.
        let is_indexed = !self.statements.node.catalog().indexes_of(table.id).is_empty();
        let draft = Arc::new(before.drafted(&target, rand::random()));
        if self.transaction.is_unused(table.id) && !copies && !(is_indexed && converts) {
            return Ok(tables.draft(view, &table, draft)?);
        }
        self.transaction.spill_before_alter(&table, self.request).await?;
        if copies || converts {
            if !copies {
                self.check_convertible(&table)?;
            }
            return self.copy(view, &table, &change, &target).await;
        }
        if only_validates(&change) {
            // Writers continue during the scan, because they already satisfy the checks.
            self.verify(&table, before, &draft).await?;
            let mode = TableMode::AccessExclusive;
            self.statements.lock_for_use(self.transaction, &table, mode, self.request).await?;
        } else if adds_constraint || adds_unvalidated_check(&change) {
            tables.draft(view, &table, Arc::clone(&draft))?;
            self.freeze(view, &table).await?;
            return if adds_constraint {
                self.verify(&table, before, &draft).await
            } else {
                Ok(())
            };
        }
        self.redraft(view, &table, before, &target).await
    }

    /// A foreign key reveals the keys of its parent, and can prevent their deletion.
    pub(super) async fn admit_referrers(&self, change: &SchemaChange) -> Result<()> {
        let known = change.table.schema.as_ref().map_or(&[][..], |schema| &schema.referrers);
        if change.schema.advanced().referrers.iter().all(|new| known.contains(new)) {
            return Ok(());
        }
        let node = &self.statements.node;
        for right in [Right::Read, Right::Write] {
            node.access().check_right_on(right, &change.table.name)?;
        }
        let table = node.table(&change.table.name).await?;
        match table.options.ttl.or(table.options.retention.keep_for) {
            Some(_) => Err(expiring_parent(&change.table.bare_name()).into()),
            None => Ok(()),
        }
    }

    pub(super) async fn verify_lasting(&self, described: &UserTable) -> Result<()> {
        let table = self.statements.node.table(&described.name).await?;
        let mut rows = self.stored_rows(&table);
        while !self.transaction.is_unused(table.id)
            && let Some(page) = self.request.interruptible(rows.next_page()).await?
        {
            if page.iter().any(|row| row.expires_at.is_some()) {
                return Err(expiring_parent(&described.bare_name()).into());
            }
        }
        Ok(())
    }

    /// Keeps other transactions from changing the rows of a table, until this one ends.
    pub(super) async fn freeze_unchanged(
        &self,
        view: &mut TableNames,
        described: &UserTable,
    ) -> Result<()> {
        let table = self.statements.table_to_alter(described).await?;
        let Some(schema) =
            described.schema.as_ref().filter(|_| !self.transaction.is_private(table.id))
        else {
            return Ok(());
        };
        self.redraft(view, &table, schema, schema).await?;
        Ok(self.tables.await_final(table.id).await.map_err(definite)?)
    }

    /// Gives a table a draft that all its rows fit.
    pub(super) async fn redraft(
        &self,
        view: &mut TableNames,
        table: &Table,
        before: &Schema,
        target: &Schema,
    ) -> Result<()> {
        self.transaction.spill_before_alter(table, self.request).await?;
        let draft = Arc::new(before.drafted(target, rand::random()));
        self.tables.draft(view, table, draft)?;
        if self.transaction.is_private(table.id) {
            return Ok(());
        }
        Ok(self.transaction.install(view, table.id).await?)
    }

    /// A column has one counter, which must continue if the transaction is rolled back.
    fn check_identities(&self, table: &Table, before: &Schema, target: &Schema) -> Result<()> {
        let Some(committed) = self.transaction.committed_schema(table.id) else { return Ok(()) };
        let is_identity =
            |schema: &Schema, id| schema.column_with_id(id).is_some_and(|it| it.identity.is_some());
        let mut ids = committed.columns.iter().map(|column| column.id);
        if ids.any(|id| {
            is_identity(&committed, id) && !is_identity(before, id) && is_identity(target, id)
        }) {
            return Err(needs_autocommit("adding an identity that the transaction has dropped"));
        }
        Ok(())
    }

    /// Installs the draft of a table, and waits until only this transaction can change its rows.
    async fn freeze(&self, view: &TableNames, table: &Table) -> Result<()> {
        self.transaction.install(view, table.id).await?;
        Ok(self.tables.await_final(table.id).await.map_err(definite)?)
    }

    /// Tests every row against a draft, and stores the entries of its new unique constraints.
    async fn verify(&self, table: &Arc<Table>, before: &Schema, draft: &Schema) -> Result<()> {
        let draft = Arc::new(draft.validated_only());
        // Whether the rows pass a check reveals their values.
        self.statements.node.access().check_right_on(Right::Read, &table.name)?;
        let known = Arc::new(Vec::from_iter(before.uniques.iter().map(|unique| unique.id)));
        if table.options.kind == TableKind::Versioned {
            self.verify_versions(table, &draft).await?;
        }
        let mut rows = self.stored_rows(table);
        let mut notices = Notices::start();
        let mut count = 0;
        while let Some(page) = self.request.interruptible(rows.next_page()).await? {
            count += page.len() as u64;
            let mut codec = RowCodec::named(&table.name, Arc::clone(&draft));
            let known = Arc::clone(&known);
            let checking = self.request.compute(move |_, budget| {
                let mut claims = Vec::new();
                for Row { key, value, .. } in page {
                    budget.check()?;
                    codec.admit(&key, &value).map_err(|it| error_of(&it))?;
                    let values = codec.unique_values(&value).into_iter();
                    let new = values.filter(|it| !known.contains(&it.constraint));
                    claims.extend(new.map(|value| (value, key.clone())));
                }
                Ok(claims)
            });
            self.request.interruptible(self.claim(table, &draft, checking.await?)).await?;
            notices.report(self.request, count, "checked");
        }
        Ok(())
    }

    /// Tests the committed versions of all rows, which stay readable whatever the transaction writes.
    async fn verify_versions(&self, table: &Table, draft: &Arc<Schema>) -> Result<()> {
        let node = self.statements.node.reading(Consistency::Linearizable);
        let mut next = Some(Scan { limit: PAGE_ROWS, ..Scan::default() });
        while let Some(scan) = next {
            let page = node.scan_versions(table, scan.clone()).await.map_err(definite)?;
            next = page.cursor.map(|cursor| Scan { cursor: Some(cursor), ..scan });
            let mut codec = RowCodec::named(&table.name, Arc::clone(draft));
            let checking = self.request.compute(move |_, _| {
                let mut rows =
                    page.rows.iter().filter_map(|it| Some((&it.key, it.value.as_ref()?)));
                rows.try_for_each(|(key, row)| {
                    codec.admit(key, row).map(drop).map_err(|it| error_of(&it))
                })
            });
            checking.await.map_err(|error| error.with_hint(VERSIONS_HINT))?;
        }
        Ok(())
    }

    async fn claim(
        &self,
        table: &Table,
        draft: &Schema,
        claims: Vec<(UniqueValue, Bytes)>,
    ) -> std::result::Result<(), Error> {
        let node = self.statements.node.asked_by(Identity::Internal);
        let transactions = node.transactions().holding(&self.transaction.locks, false);
        let values = Vec::from_iter(claims.iter().map(|(value, _)| *value));
        let holders = transactions.holders(table, &values).await.map_err(definite)?;
        let mut seen = HashSet::with_capacity(claims.len());
        for ((value, key), holder) in claims.iter().zip(holders) {
            if !seen.insert(*value) || holder.is_some_and(|other| other.key != *key) {
                let codec = RowCodec::named(&table.name, Arc::new(draft.clone()));
                return Err(error_of(&codec.violation(&draft.duplicate_value(*value), key)));
            }
        }
        transactions.store_entries(table.id, claims).await.map_err(definite)
    }

    /// A copy would lose the old versions, and restart the feed.
    fn check_convertible(&self, table: &Table) -> Result<()> {
        let is_fed = self.statements.node.typed_tables().has_feed(table.id);
        if is_fed || table.options.kind == TableKind::Versioned {
            return Err(needs_autocommit("converting a column of a table with versions or a feed"));
        }
        Ok(())
    }

    /// Gives the table's name to a private copy, whose rows are converted to the target.
    async fn copy(
        &self,
        view: &mut TableNames,
        table: &Arc<Table>,
        change: &SchemaChange,
        target: &Schema,
    ) -> Result<()> {
        let before = change.table.schema.as_ref().ok_or(Failure::Outdated)?;
        let tables = self.tables;
        let conversion = Conversion::new(&table.name, before, target, &change.computed)?;
        let columns = conversion.positions();
        let rows =
            self.statements.converted_rows(self.stored_rows(table), conversion, self.request)?;
        if !self.transaction.is_private(table.id) {
            tables.draft(view, table, Arc::new(before.drafted(before, rand::random())))?;
            self.freeze(view, table).await?;
        }
        let purpose = CopyPurpose::Rewrite(Box::new(before.copied(target)), change.partition);
        let copy = tables.replace(view, table, purpose).await?;
        if self.statements.fill(&copy, columns, rows, self.request).await? > 0 {
            self.transaction.note_filled(copy.id);
        }
        Ok(())
    }

    fn stored_rows(&self, table: &Arc<Table>) -> StoredRows {
        StoredRows::new(&self.transaction.with_spills(&self.statements.node), table, self.request)
    }
}
