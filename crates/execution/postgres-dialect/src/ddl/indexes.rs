//! `create index` and `drop index`.

use std::collections::BTreeSet;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_schema::{Alteration, IndexForm, IndexKey, KeySource, Object, Schema, SqlIndex};
use breccia_types::limits::INDEX_COLUMNS_MAX;

use super::draft::formula;
use super::names::{duplicate_relation, unused_name};
use super::plan::schema_to_alter;
use super::{Action, IndexName, Planner, Table};
use crate::analyze::stored::RowScope;
use crate::catalog::{IndexKind, IndexRelation, Relation};
use crate::syntax::ast::{Kind as NodeKind, Node};
use crate::syntax::ddl::tree::{CreateIndex, KeySyntax};
use crate::tree::ExprKind;

impl Planner<'_> {
    pub(super) fn create_index(&mut self, create: &CreateIndex) -> Result<()> {
        let table = self.table(&create.table)?;
        if !table.object().is_none_or(Object::has_rows) {
            let message = format!("cannot create index on relation \"{}\"", table.bare_name());
            return Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        let named = create.keys.iter().filter_map(column_of).chain(&create.included);
        named.into_iter().try_for_each(|name| Relation::Table(table).require_column(name))?;
        let is_taken = |name: &str| self.is_taken(&table.sql_name().sibling(name));
        let name = match &create.name {
            Some(name) if is_taken(name) => {
                return self.skip(duplicate_relation(name), create.if_not_exists);
            }
            Some(name) => name.clone(),
            None => {
                let parts = create
                    .keys
                    .iter()
                    .map(|key| key_name(&key.value))
                    .chain(create.included.iter().cloned());
                unused_name(&table.bare_name(), &Vec::from_iter(parts).join("_"), "idx", &is_taken)
            }
        };
        if let Some(columns) = shard_columns(table, create, &name) {
            let index = IndexName { table: table.name.clone(), name };
            self.plan.then(Action::CreateIndex { index, columns });
            return Ok(());
        }
        let form = self.form(table, schema_to_alter(table)?, create)?;
        self.plan.alter(
            table,
            if create.is_unique {
                Alteration::AddUnique { name, form, is_constraint: false }
            } else {
                Alteration::AddIndex(SqlIndex { name, form })
            },
        );
        Ok(())
    }

    fn form(&self, table: &Table, schema: &Schema, create: &CreateIndex) -> Result<IndexForm> {
        let name = table.bare_name();
        let row = RowScope { scope: self.scope, table: &name, columns: &schema.columns };
        let mut keys = Vec::new();
        for key in &create.keys {
            let value = row.value(&key.value)?;
            let column =
                if let ExprKind::Column(id) = value.kind { Some(id.index()) } else { None };
            let source = match column.and_then(|position| schema.columns.get(position)) {
                Some(column) => KeySource::Column(column.id),
                None => KeySource::Expression(formula(&value, &schema.columns, create.is_unique)?),
            };
            keys.push(IndexKey {
                source,
                collation: collation(key.collation.as_deref())?,
                class: operator_class(key.class.as_deref(), value.ty)?,
                is_descending: key.is_descending,
                nulls_first: key.nulls_first,
            });
        }
        let condition = create.predicate.as_ref().map(|node| row.check(node)).transpose()?;
        let predicate = condition.map(|it| formula(&it, &schema.columns, create.is_unique));
        Ok(IndexForm {
            keys,
            included: create.included.iter().filter_map(|it| Some(schema.column(it)?.id)).collect(),
            predicate: predicate.transpose()?,
            nulls_not_distinct: create.nulls_not_distinct,
        })
    }

    pub(super) fn drop_indexes(
        &mut self,
        indexes: &[&IndexRelation],
        cascades: bool,
    ) -> Result<()> {
        let mut of_shards = BTreeSet::new();
        let mut seen = BTreeSet::new();
        for index in indexes.iter().filter(|it| seen.insert(Relation::Index(it).oid())) {
            let (table, shown) = (&index.table, Relation::Index(index).name());
            if let Some(name) = index.stored_name() {
                self.take_comment(index);
                of_shards.insert(IndexName { table: table.name.clone(), name: name.to_owned() });
                continue;
            }
            let name = match &index.kind {
                IndexKind::Unique(unique) if !unique.is_constraint => unique.name.clone(),
                IndexKind::Declared(declared) => declared.name.clone(),
                _ => {
                    let message =
                        format!("cannot drop index \"{shown}\", because a constraint needs it");
                    return Err(Error::new(SqlState::DEPENDENT_OBJECTS_STILL_EXIST, message));
                }
            };
            let before = self.plan.schema(table)?;
            self.plan.alter(table, Alteration::DropConstraint { name });
            let after = self.plan.schema(table)?;
            let own =
                self.unlink(table, &before, Some(&after), (&format!("index {shown}"), cascades))?;
            self.plan.entail(table, own);
        }
        if !of_shards.is_empty() {
            self.plan.then(Action::DropIndexes(of_shards.into_iter().collect()));
        }
        Ok(())
    }
}

fn column_of(key: &KeySyntax) -> Option<&String> {
    match &*key.value.kind {
        NodeKind::Name(name) if name.qualifiers.is_empty() => Some(&name.last),
        _ => None,
    }
}

/// Returns the part of a generated name that stands for a key.
pub(super) fn key_name(key: &Node) -> String {
    match &*key.kind {
        NodeKind::Call(call) => call.name.last.clone(),
        NodeKind::Name(name) => name.last.clone(),
        NodeKind::Cast(operand, _) => key_name(operand),
        _ => "expr".to_owned(),
    }
}

/// Returns the columns of an index that is no more than a new index of the shards.
fn shard_columns(table: &Table, create: &CreateIndex, name: &str) -> Option<Vec<String>> {
    let plain = |key: &KeySyntax| {
        let has_options =
            key.is_descending || key.nulls_first || key.class.is_some() || key.collation.is_some();
        column_of(key).filter(|_| !has_options).cloned()
    };
    let columns: Vec<String> = create.keys.iter().map(plain).collect::<Option<_>>()?;
    let mut used = table.columns.iter().filter(|column| columns.contains(&column.name));
    let fits_shards = columns.len() <= INDEX_COLUMNS_MAX
        && used.clone().count() == columns.len()
        && used.all(|it| !it.ty.is_array && !matches!(it.ty, Type::JSON | Type::JSONB))
        && table.declared_indexes().all(|index| index.columns != columns)
        // The catalog would take this for Breccia's default name, and show another one.
        && name != columns.join(",");
    let has_clauses = create.is_unique
        || create.nulls_not_distinct
        || create.predicate.is_some()
        || !create.included.is_empty();
    (fits_shards && !has_clauses).then_some(columns)
}

/// Accepts the collations that sort by bytes.
fn collation(name: Option<&str>) -> Result<Option<String>> {
    match name {
        None | Some("default") => Ok(None),
        Some(name @ ("C" | "POSIX" | "pg_c_utf8" | "ucs_basic")) => Ok(Some(name.to_owned())),
        Some(name) => Err(Error::new(
            SqlState::UNDEFINED_OBJECT,
            format!("collation \"{name}\" does not exist"),
        )),
    }
}

/// Returns the name of an operator class, unless it is the default of the type.
fn operator_class(name: Option<&str>, ty: Type) -> Result<Option<String>> {
    let is_text = matches!(ty, Type::TEXT | Type::VARCHAR);
    let message = match name {
        None if ty.scalar != Type::JSON.scalar => return Ok(None),
        None => format!("data type {ty} has no default operator class for access method \"btree\""),
        Some("text_ops" | "varchar_ops") if is_text => return Ok(None),
        Some(name) if name.strip_suffix("_ops") == Some(ty.name()) => return Ok(None),
        Some(name @ ("text_pattern_ops" | "varchar_pattern_ops" | "bpchar_pattern_ops")) => {
            if is_text || ty == Type::BPCHAR {
                return Ok(Some(name.to_owned()));
            }
            let message = format!("operator class \"{name}\" does not accept data type {ty}");
            return Err(Error::new(SqlState::DATATYPE_MISMATCH, message));
        }
        Some(name) => {
            format!("operator class \"{name}\" does not exist for access method \"btree\"")
        }
    };
    Err(Error::new(SqlState::UNDEFINED_OBJECT, message))
}
