//! Enums and domains.

use std::collections::BTreeSet;

use breccia_postgres_values::limits::NAME_BYTES_MAX;
use breccia_postgres_values::{Enum, Error, Result, SqlState, Type, quote_identifier};
use breccia_schema::{Alteration, Column, Domain, Key, Object, Schema};
use breccia_types::sql_name::SqlName;

use super::dependents::{Mention, mentions};
use super::draft::{Draft, random};
use super::expressions::stored_default;
use super::names::{describe, qualified, quote_literal};
use super::{Computed, Planner, Table};
use crate::analyze::stored::RowScope;
use crate::syntax::ddl::expression;
use crate::syntax::ddl::tree::{Clause, NewName};
use crate::syntax::syntax_error;
use crate::tree::Expr;

/// Enums have even OIDs from here to twice as much, where those of tables do not reach.
const FIRST_ENUM_OID: u32 = 1 << 30;

impl Planner<'_> {
    fn new_type_name(&self, new: &NewName) -> Result<String> {
        let stored = self.placement(&new.name, false)?;
        if self.is_taken(&stored) {
            let message = format!("type \"{}\" already exists", new.name.last);
            return Err(Error::new(SqlState::DUPLICATE_OBJECT, message));
        }
        Ok(stored)
    }

    pub(super) fn create_enum(&mut self, new: &NewName, labels: &[String]) -> Result<()> {
        let stored = self.new_type_name(new)?;
        let catalog = self.scope.catalog.complete();
        let draw = || u32::try_from(random() % u64::from(FIRST_ENUM_OID / 2)).ok();
        let mut candidates = std::iter::from_fn(draw).map(|it| FIRST_ENUM_OID + 2 * it);
        let oid = candidates.find(|oid| catalog.enumeration(*oid).is_none()).unwrap_or_default();
        let SqlName { schema, name, .. } = SqlName::of(&stored);
        let definition =
            Enum { oid, schema: schema.into(), name: name.into(), labels: labels.into() };
        let schema = Schema::of_object(Object::Enum(checked(definition)?), Vec::new())?;
        self.plan.create(stored, schema);
        Ok(())
    }

    /// `place` is another label, and whether the new one precedes it.
    pub(super) fn add_label(
        &mut self,
        object: &Table,
        label: &str,
        place: Option<(&str, bool)>,
        if_not_exists: bool,
    ) -> Result<()> {
        let mut definition = definition_of(object)?;
        if definition.position(label).is_some() {
            return self.skip(duplicate_label(label), if_not_exists);
        }
        let position = match place {
            Some((other, is_before)) => position_of(&definition, other)? + usize::from(!is_before),
            None => definition.labels.len(),
        };
        definition.labels.insert(position, label.to_owned());
        self.redefine_enum(object, checked(definition)?);
        Ok(())
    }

    /// Rows store labels, so the tables with columns of the type are copied.
    pub(super) fn rename_label(&mut self, object: &Table, from: &str, to: &str) -> Result<()> {
        let mut definition = definition_of(object)?;
        let position = position_of(&definition, from)?;
        definition.labels.splice(position..=position, [to.to_owned()]);
        let new = checked(definition)?;
        self.plan.alter(object, Alteration::SetObject(Object::Enum(new)));
        let literal = |label| format!("{}::{}", quote_literal(label), qualified(&object.name));
        for (table, column) in self.columns_of(object) {
            self.relabel(table, column, new, [from, to])?;
            if column.default.as_ref().is_some_and(|default| default.sql == literal(from)) {
                let column = Column { ty: new, ..column.clone() };
                let default = stored_default(&Expr::constant(to.into(), new), &column)?;
                self.plan.entail(table, [Alteration::SetDefault { name: column.name, default }]);
            }
        }
        // The programs of checks and the texts of views would keep the old label.
        let any = [Mention::new(literal(from))?];
        for (table, before) in self.neighbors(&object.name) {
            let view = before.object.as_ref().and_then(Object::view);
            if view.is_some_and(|it| it.sql.contains(&quote_literal(from)))
                || (mentions(before, &any) && mentions(&self.plan.schema(table)?, &any))
            {
                return Err(label_in_use(table));
            }
        }
        Ok(())
    }

    fn relabel(
        &mut self,
        table: &Table,
        column: &Column,
        new: Type,
        labels: [&str; 2],
    ) -> Result<()> {
        let is_linked =
            |schema: &Schema| schema.position_of(column.id).is_some_and(|it| schema.is_linked(it));
        let has_rows = table.object().is_none_or(Object::has_rows);
        if table.schema.as_deref().is_some_and(is_linked) || !has_rows {
            return Err(label_in_use(table));
        }
        let name = quote_identifier(&column.name);
        let [from, to] = labels.map(quote_literal);
        let sql = if column.ty.is_array {
            format!("array_replace({name}::text[], {from}, {to})")
        } else {
            format!("case {name}::text when {from} then {to} else {name}::text end")
        };
        let row = RowScope { scope: self.scope, table: "", columns: table.typed_columns() };
        let values = Computed::Using(row.value(&expression(&sql)?)?);
        let (name, modifier) = (column.name.clone(), column.modifier);
        let ty = Type { scalar: new.scalar, ..column.ty };
        let edit = self.plan.entailed_edit(table);
        edit.computed.insert(column.id, values);
        edit.alterations.push(Alteration::Recompute { name, ty, modifier });
        Ok(())
    }

    pub(super) fn create_domain(&mut self, new: &NewName, clauses: &[Clause]) -> Result<()> {
        let stored = self.new_type_name(new)?;
        let blank = Schema::of_object(Object::Domain, Vec::new())?;
        let schema = Draft::of(self, &stored, None, blank, clauses)?.schema.completed()?;
        check_domain(&schema)?;
        self.use_types(&stored, &schema)?;
        self.plan.create(stored, schema);
        Ok(())
    }

    /// Gives the columns of a domain its new definition.
    pub(super) fn spread_domain(&mut self, object: &Table) -> Result<()> {
        let schema = self.plan.schema(object)?;
        check_domain(&schema)?;
        let domain = domain_of(&object.name, &schema);
        for (table, column) in self.columns_of(object) {
            let (name, domain) = (column.name.clone(), domain.clone().map(Box::new));
            self.plan.entail(table, [Alteration::SetDomain { name, domain }]);
        }
        Ok(())
    }
}

/// Returns the copy that columns have of the domain with this stored name and this schema.
pub(crate) fn domain_of(name: &str, schema: &Schema) -> Option<Domain> {
    let Column { is_not_null, default, .. } = schema.columns.first()?.clone();
    Some(Domain { name: name.to_owned(), is_not_null, default, checks: schema.checks.clone() })
}

fn check_domain(schema: &Schema) -> Result<()> {
    let is_computed = |it: &Column| it.identity.is_some() || it.generation.is_some();
    if schema.key != Key::Generated
        || !schema.uniques.is_empty()
        || schema.columns.len() != 1
        || schema.columns.iter().any(is_computed)
    {
        return Err(syntax_error("a domain can only have a default, NOT NULL and checks"));
    }
    if schema.columns.iter().any(|column| column.domain.is_some()) {
        return Err(Error::unsupported("a domain over another domain")
            .with_hint("Use the base type, and repeat the constraints."));
    }
    if schema.checks.iter().any(|check| check.is_not_valid) {
        return Err(Error::unsupported("NOT VALID for the constraint of a domain"));
    }
    Ok(())
}

fn definition_of(object: &Table) -> Result<Enum> {
    let ty = if let Some(Object::Enum(ty)) = object.object() { ty.enumeration() } else { None };
    ty.cloned().ok_or_else(|| {
        Error::new(SqlState::WRONG_OBJECT_TYPE, format!("{} is not an enum", object.bare_name()))
    })
}

fn position_of(definition: &Enum, label: &str) -> Result<usize> {
    let missing =
        || Error::invalid_parameter(format!("\"{label:.200}\" is not an existing enum label"));
    definition.position(label).ok_or_else(missing)
}

fn checked(definition: Enum) -> Result<Type> {
    let mut seen = BTreeSet::new();
    for label in &definition.labels {
        if label.len() > NAME_BYTES_MAX {
            let message = format!("invalid enum label \"{label:.200}\"");
            return Err(Error::new(SqlState::INVALID_NAME, message)
                .with_detail(format!("Labels must be {NAME_BYTES_MAX} bytes or less.")));
        }
        if !seen.insert(label) {
            return Err(duplicate_label(label));
        }
    }
    Ok(definition.into_type())
}

fn duplicate_label(label: &str) -> Error {
    Error::new(SqlState::DUPLICATE_OBJECT, format!("enum label \"{label}\" already exists"))
}

fn label_in_use(table: &Table) -> Error {
    let what = format!("renaming a label that the definition of {} uses", describe(table));
    Error::unsupported(what).with_hint("Drop that view, constraint or index, and add it again.")
}
