//! Sequences, which stand alone or are the counters of columns.

use std::sync::Arc;

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type};
use breccia_schema::{
    Alteration, Column, ColumnDefault, ColumnId, Commented, DefaultKind, Identity, IdentityKind,
    Object, Schema, SequenceOwner,
};
use breccia_types::sql_name::SqlName;

use super::dependents::reads;
use super::names::{Found, describe, qualified, quote_literal, sequence_of};
use super::plan::schema_to_alter;
use super::{Action, Planner, Table, VALUE_COLUMN};
use crate::catalog::{Sequence, identity_max};
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::{Given, NewName, SequenceOptions};
use crate::syntax::syntax_error;

impl Planner<'_> {
    pub(super) fn create_sequence(
        &mut self,
        new: &NewName,
        options: &SequenceOptions,
    ) -> Result<()> {
        let Some(name) = self.new_name(new)? else { return Ok(()) };
        if options.restart.is_some() || options.name.is_some() {
            return Err(syntax_error("CREATE SEQUENCE has neither RESTART nor SEQUENCE NAME"));
        }
        let ty = options.ty.unwrap_or(Type::INT8);
        let identity = configured(None, IdentityKind::Serial, ty, options)?;
        let owner =
            self.sequence_owner(&name, options.owner.as_ref().and_then(|it| it.0.as_ref()))?;
        self.plan.create(name, sequence_schema(ty, identity, owner)?);
        Ok(())
    }

    fn sequence_owner(
        &mut self,
        sequence: &str,
        column: Option<&Name>,
    ) -> Result<Option<SequenceOwner>> {
        let Some(column) = column else { return Ok(None) };
        let (table, column) = self.column(column)?;
        if table.sql_name().schema != SqlName::of(sequence).schema {
            let message = "sequence must be in same schema as table it is linked to";
            return Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
        }
        self.plan.depend_on(table);
        Ok(Some(SequenceOwner { table: table.name.clone(), column }))
    }

    pub(super) fn alter_sequence(
        &mut self,
        found: &Sequence,
        options: &SequenceOptions,
    ) -> Result<()> {
        let Sequence { table, column, .. } = found;
        let stored = Found::Sequence(found).stored_name();
        let ty = options.ty.filter(|_| found.is_standalone()).unwrap_or(found.ty);
        let mut identity = configured(Some(found.identity), found.identity.kind, ty, options)?;
        // The counter of a column has the column's type, so a narrower one is only a limit.
        if let Some(narrow) = options.ty.filter(|it| it.length() < ty.length()) {
            identity.steps.max = Some(identity.steps.max(ty).min(identity_max(narrow)));
        }
        if let Some(Given(owner)) = &options.owner {
            let owner = self.sequence_owner(&stored, owner.as_ref())?;
            let own = schema_to_alter(table)?.column(column).map(|it| it.id);
            if found.is_standalone() {
                self.plan.alter(table, Alteration::SetObject(Object::Sequence(owner)));
            } else if !found.is_serial {
                return Err(Error::unsupported("changing the column that owns an identity"));
            } else if owner
                .as_ref()
                .is_none_or(|it| it.table != table.name || Some(it.column) != own)
            {
                if identity != found.identity || options.restart.is_some() {
                    return Err(Error::unsupported("OWNED BY along with other options"));
                }
                self.detach_counter(table, column, owner)?;
                let (name, default) = (column.clone(), Some(next_value(&stored)));
                self.plan
                    .alter(table, Alteration::SetIdentity { name: name.clone(), identity: None });
                self.plan.alter(table, Alteration::SetDefault { name, default });
            }
        }
        if ty != found.ty {
            let name = column.clone();
            self.plan.alter(table, Alteration::Retype { name, ty, modifier: Modifier::NONE });
        }
        if identity != found.identity {
            self.settle_counter(table, column);
            let name = column.clone();
            self.plan.alter(table, Alteration::SetIdentity { name, identity: Some(identity) });
        }
        self.restart(table, (column, ty, identity), options.restart)
    }

    /// Prepares a counter for other options.
    pub(super) fn settle_counter(&mut self, table: &Table, column: &str) {
        self.plan.freeze(table);
        let (table, column) = (Arc::clone(table), column.to_owned());
        self.plan.handovers.push(Action::CarryCounter { table, column, to: None });
    }

    pub(super) fn restart(
        &mut self,
        table: &Table,
        (column, ty, identity): (&str, Type, Identity),
        restart: Option<Given<i64>>,
    ) -> Result<()> {
        let Some(Given(next)) = restart else { return Ok(()) };
        let (min, max) = (identity.steps.min(ty), identity.steps.max(ty));
        if next.is_some_and(|next| !(min..=max).contains(&next)) {
            return Err(Error::invalid_parameter(format!(
                "RESTART needs a value from {min} to {max}"
            )));
        }
        let (table, column) = (Arc::clone(table), column.to_owned());
        self.plan.then(Action::RestartIdentity { table, column, next });
        Ok(())
    }

    /// Creates a standalone sequence that continues the counter of a serial column. The caller
    /// removes the column's identity.
    pub(super) fn detach_counter(
        &mut self,
        table: &Table,
        name: &str,
        owner: Option<SequenceOwner>,
    ) -> Result<()> {
        let before = schema_to_alter(table)?;
        let Some(column @ Column { identity: Some(identity), .. }) = before.column(name) else {
            return Ok(());
        };
        let to = table.sql_name().sibling(&sequence_of(&table.bare_name(), column));
        let mut schema = sequence_schema(column.ty, *identity, owner)?;
        schema.owner.clone_from(&before.owner);
        let on = Commented::Sequence(column.id);
        let text = before.comment(&on).map(str::to_owned);
        schema
            .comments
            .extend(text.map(|text| breccia_schema::Comment { on: Commented::Relation, text }));
        self.plan.freeze(table);
        self.plan.create(to.clone(), schema);
        let (table, column) = (Arc::clone(table), name.to_owned());
        self.plan.handovers.push(Action::CarryCounter { table, column, to: Some(to) });
        Ok(())
    }

    /// Drops the sequence of a serial column.
    pub(super) fn drop_counter(&mut self, found: &Sequence, cascades: bool) -> Result<()> {
        let stored = Found::Sequence(found).stored_name();
        let needed = format!("sequence {}", SqlName::of(&stored).name);
        let column = format!("column {} of {}", found.column, describe(&found.table));
        if !found.is_serial {
            let message = format!("cannot drop {needed} because {column} requires it");
            return Err(Error::new(SqlState::DEPENDENT_OBJECTS_STILL_EXIST, message));
        }
        self.cascade(&needed, &format!("default value for {column}"), cascades)?;
        let name = found.column.clone();
        self.plan.alter(&found.table, Alteration::SetIdentity { name, identity: None });
        let views = self.neighbors(&stored).into_iter().filter(|(_, it)| reads(it, &stored));
        self.drop_all(views.map(|(view, _)| Arc::clone(view)).collect(), cascades)?;
        self.drop_mentions(&stored, (&needed, cascades))
    }
}

/// Returns the default that draws from the sequence with this stored name.
pub(super) fn next_value(sequence: &str) -> ColumnDefault {
    let sql = format!("nextval({}::regclass)", quote_literal(&qualified(sequence)));
    ColumnDefault { sql, kind: DefaultKind::Expression }
}

/// Applies options to the identity of a column with this type, or to a new one.
pub(super) fn configured(
    old: Option<Identity>,
    kind: IdentityKind,
    ty: Type,
    options: &SequenceOptions,
) -> Result<Identity> {
    let mut steps = old.map(|old| old.steps).unwrap_or_default();
    steps.increment = options.increment.unwrap_or(steps.increment);
    steps.cycles = options.cycles.unwrap_or(steps.cycles);
    if let Some(cache) = options.cache {
        let invalid = || Error::invalid_parameter(format!("CACHE ({cache}) is out of range"));
        steps.cache = u32::try_from(cache).map_err(|_| invalid())?;
    }
    // A limit that equals the default follows a later change of the type.
    let unlimited = breccia_schema::Steps { min: None, max: None, ..steps };
    steps.min = options.min.map_or(steps.min, |it| it.0).filter(|it| *it != unlimited.min(ty));
    steps.max = options.max.map_or(steps.max, |it| it.0).filter(|it| *it != unlimited.max(ty));
    let start = options.start.or(old.map(|old| old.start)).unwrap_or_else(|| steps.first(ty));
    Ok(Identity { kind, start, steps })
}

fn sequence_schema(ty: Type, identity: Identity, owner: Option<SequenceOwner>) -> Result<Schema> {
    let blank = Column::new(ColumnId(1), VALUE_COLUMN, ty, Modifier::NONE);
    let column = Column { is_not_null: true, identity: Some(identity), ..blank };
    Schema::of_object(Object::Sequence(owner), vec![column])
}
