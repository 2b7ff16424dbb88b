//! Collects the changes of a statement, so that each table changes only once.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_postgres_values::{Error, Result, quote_identifier};
use breccia_schema::{Alteration, Change, ColumnId, Schema};
use breccia_types::{Partition, TableOptions};

use super::{Action, Computed, NewTable, SchemaChange, Step, Table};
use crate::UserTable;

/// Tables are keyed by their stored names.
#[derive(Default)]
pub(super) struct Plan {
    used: BTreeMap<String, Table>,
    frozen: BTreeMap<String, Table>,
    checks: Vec<Action>,
    pub dropped: BTreeMap<String, Table>,
    pub created: Vec<NewTable>,
    /// The actions that need the new tables, and the old state of the edited ones.
    pub handovers: Vec<Action>,
    edits: BTreeMap<String, Edit>,
    last: Vec<Action>,
}

pub(super) struct Edit {
    table: Table,
    pub alterations: Vec<Alteration>,
    pub computed: BTreeMap<ColumnId, Computed>,
    pub new_name: Option<String>,
    is_entailed: bool,
}

impl Plan {
    /// Adds an action that follows all others.
    pub(super) fn then(&mut self, action: Action) {
        self.last.push(action);
    }

    pub(super) fn depend_on(&mut self, table: &Table) {
        self.used.insert(table.name.clone(), Arc::clone(table));
    }

    pub(super) fn freeze(&mut self, table: &Table) {
        self.frozen.insert(table.name.clone(), Arc::clone(table));
    }

    /// Adds an action that precedes all changes.
    pub(super) fn check(&mut self, action: Action) {
        self.checks.push(action);
    }

    pub(super) fn create(&mut self, name: String, schema: Schema) {
        let options = TableOptions::default();
        self.created.push(NewTable { name, schema, options, feed: None, query: None });
    }

    /// Returns the edit of a table that the statement names.
    pub(super) fn edit(&mut self, table: &Table) -> &mut Edit {
        let edit = self.entailed_edit(table);
        edit.is_entailed = false;
        edit
    }

    pub(super) fn entailed_edit(&mut self, table: &Table) -> &mut Edit {
        self.edits.entry(table.name.clone()).or_insert_with(|| Edit {
            table: Arc::clone(table),
            alterations: Vec::new(),
            computed: BTreeMap::new(),
            new_name: None,
            is_entailed: true,
        })
    }

    pub(super) fn alter(&mut self, table: &Table, alteration: Alteration) {
        self.edit(table).alterations.push(alteration);
    }

    pub(super) fn entail(&mut self, table: &Table, all: impl IntoIterator<Item = Alteration>) {
        let mut all = all.into_iter().peekable();
        if all.peek().is_some() {
            self.entailed_edit(table).alterations.extend(all);
        }
    }

    /// Returns the schema that a typed table has after the edits so far.
    pub(super) fn schema(&self, table: &UserTable) -> Result<Schema> {
        let before = schema_to_alter(table)?;
        let Some(edit) = self.edits.get(&table.name) else { return Ok(before.clone()) };
        Ok(Schema { change: None, ..before.alter(&edit.alterations)?.advanced() })
    }

    pub(super) fn into_steps(self) -> Result<Vec<Step>> {
        let Self { mut used, frozen, checks, dropped, created, handovers, mut edits, last } = self;
        edits.retain(|name, _| !dropped.contains_key(name));
        used.retain(|name, _| !edits.contains_key(name) && !dropped.contains_key(name));
        let locks = used.into_values().map(Action::Use);
        let locks = locks.chain(frozen.into_values().map(Action::Freeze));
        let mut steps = Vec::from_iter(locks.map(|action| Step { action, is_entailed: true }));
        let removal =
            (!dropped.is_empty()).then(|| Action::DropTables(dropped.into_keys().collect()));
        let creations = created.into_iter().map(|table| Action::CreateTable(Box::new(table)));
        let own = |action| Step { action, is_entailed: false };
        steps.extend(checks.into_iter().chain(removal).chain(creations).chain(handovers).map(own));
        for edit in edits.into_values() {
            let is_entailed = edit.is_entailed;
            steps.extend(edit.into_action()?.map(|action| Step { action, is_entailed }));
        }
        steps.extend(last.into_iter().map(own));
        Ok(steps)
    }
}

impl Edit {
    fn into_action(self) -> Result<Option<Action>> {
        let Self { table, alterations, computed, new_name, .. } = self;
        let altered = || schema_to_alter(&table)?.alter(&alterations);
        if let Some(to) = new_name {
            let schema = table.schema.as_ref().map(|_| altered()).transpose()?.map(Box::new);
            return Ok(Some(Action::RenameTable { table, to, schema }));
        }
        if alterations.is_empty() {
            return Ok(None);
        }
        let schema = altered()?;
        let partition = match &schema.change {
            // A shard key ends with its primary key, but any other rule was chosen.
            Some(Change::Rekey { target })
                if !has_same_key(&schema, target)
                    && (table.partition == Partition::WholeKey
                        || table.partition.is_shard_key()) =>
            {
                target.default_partition()
            }
            _ => table.partition,
        };
        Ok(Some(Action::Alter(Box::new(SchemaChange { table, schema, partition, computed }))))
    }
}

fn has_same_key(one: &Schema, other: &Schema) -> bool {
    let [one, other] = [one, other].map(|schema| {
        let ids = schema.key.columns().into_iter();
        Vec::from_iter(ids.map(|id| (id, schema.column_with_id(id).map(|column| column.ty))))
    });
    one == other
}

pub(super) fn schema_to_alter(table: &UserTable) -> Result<&Schema> {
    // The caller can wait for the change in progress, if the error names its table.
    if let Some(schema) = table.schema.as_deref().filter(|schema| schema.change.is_some()) {
        schema.alter(&[]).map_err(|error| error.with_table(&table.name))?;
    }
    table.schema.as_deref().ok_or_else(|| {
        let name = table.bare_name();
        let hint = format!(
            "Convert it first: ALTER TABLE {} SET (typed = true).",
            quote_identifier(&name)
        );
        Error::unsupported("altering a table without a schema").with_hint(hint)
    })
}
