//! The rows of `pg_depend`, from which `pg_dump` derives the order of its statements.

use breccia_schema::{Column, Object, View};

use super::objects::identity;
use crate::analyze::grouped_keys;
use crate::catalog::constraint::{Constraint, ConstraintKind};
use crate::catalog::oids::{
    self, PG_ATTRDEF, PG_CLASS, PG_CONSTRAINT, PG_NAMESPACE, PG_REWRITE, PG_TYPE,
};
use crate::catalog::rows::{Builder, count};
use crate::catalog::sequence::stored_default;
use crate::catalog::shown::{Mentioned, mentions};
use crate::catalog::{IndexRelation, Relation, Scope, Sequence, UserTable, names, types};
use crate::syntax::tokenize;

/// The OIDs of a system table and of an object in it, and the number of a column or zero.
type Address = (u32, u32, usize);

/// The values of `deptype`.
const NORMAL: &str = "n";
const AUTOMATIC: &str = "a";
const INTERNAL: &str = "i";

struct Dependencies<'a, 'b> {
    scope: &'a Scope<'a>,
    rows: &'a mut Builder<'b>,
}

pub(super) fn fill(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    let mut all = Dependencies { scope, rows };
    for table in scope.objects().filter(|table| table.object() != Some(&Object::Namespace)) {
        all.object(table);
    }
    for relation in scope.user_relations() {
        match relation {
            Relation::Table(table) => all.defaults(relation, table),
            Relation::Index(index) => all.index(index),
            Relation::Sequence(sequence) => all.sequence(sequence),
            Relation::System(_) => {}
        }
    }
}

impl Dependencies<'_, '_> {
    fn add(&mut self, dependent: Address, referenced: Address, kind: &str) {
        let rows = self.rows.row().set("deptype", kind);
        rows.set("classid", dependent.0)
            .set("objid", dependent.1)
            .set("objsubid", count(dependent.2));
        rows.set("refclassid", referenced.0).set("refobjid", referenced.1);
        rows.set("refobjsubid", count(referenced.2));
    }

    fn object(&mut self, table: &UserTable) {
        let Some((class, oid)) = identity(self.scope, table) else { return };
        let schema = self.scope.schema_oid(&table.shown_schema()).unwrap_or(oids::PUBLIC);
        self.add((class, oid, 0), (PG_NAMESPACE, schema, 0), NORMAL);
        if class == PG_TYPE {
            self.add((class, oid + 1, 0), (class, oid, 0), INTERNAL);
        }
        for (number, column) in (1..).zip(table.typed_columns()) {
            if let Some(ty) = self.user_type(column) {
                self.add(
                    (class, oid, if class == PG_CLASS { number } else { 0 }),
                    (PG_TYPE, ty, 0),
                    NORMAL,
                );
            }
            if let Some(default) = column.default.as_ref().filter(|_| class == PG_TYPE) {
                self.expression((class, oid, 0), &default.sql);
            }
        }
        if let Some(view) = table.object().and_then(Object::view) {
            self.view(table, view);
        }
        if matches!(table.object(), None | Some(Object::Domain)) {
            for constraint in Constraint::all_of(table, self.scope.catalog) {
                self.constraint(&constraint, (class, oid, 0));
            }
        }
    }

    fn user_type(&self, column: &Column) -> Option<u32> {
        let enumeration = column.ty.enumeration().map(|_| column.ty.oid());
        types::domain_oid(self.scope, Some(column)).or(enumeration)
    }

    fn view(&mut self, table: &UserTable, view: &View) {
        let rule = (PG_REWRITE, oids::rule(table.id), 0);
        self.add(rule, (PG_CLASS, table.oid(), 0), INTERNAL);
        for reference in &view.references {
            let catalog = self.scope.catalog;
            let Some(relation) = catalog.stored_relation(&reference.target) else {
                let ty = catalog.table(&reference.target).and_then(|own| own.type_oid());
                ty.into_iter().for_each(|ty| self.add(rule, (PG_TYPE, ty, 0), NORMAL));
                continue;
            };
            let read = reference.columns.iter().filter(|column| column.is_read);
            let mut numbers = Vec::from_iter(read.filter_map(|column| {
                Some(relation.stored_table()?.position(column.present.as_ref()?)? + 1)
            }));
            numbers.extend(numbers.is_empty().then_some(0));
            numbers
                .into_iter()
                .for_each(|it| self.add(rule, (PG_CLASS, relation.oid(), it), NORMAL));
        }
        for id in grouped_keys(table, self.scope) {
            self.add(rule, (PG_CONSTRAINT, oids::primary_key(id), 0), NORMAL);
        }
    }

    fn constraint(&mut self, constraint: &Constraint<'_>, owner: Address) {
        let own = (PG_CONSTRAINT, constraint.oid, 0);
        let numbers = constraint.positions.iter().map(|position| position + 1);
        let mut numbers = Vec::from_iter(numbers.filter(|_| owner.0 == PG_CLASS));
        numbers.extend(numbers.is_empty().then_some(0));
        numbers.into_iter().for_each(|number| self.add(own, (owner.0, owner.1, number), AUTOMATIC));
        match constraint.kind {
            ConstraintKind::PrimaryKey { index_oid } | ConstraintKind::Unique { index_oid, .. } => {
                self.add((PG_CLASS, index_oid, 0), own, INTERNAL);
            }
            ConstraintKind::NotNull => {}
            ConstraintKind::Check(check) => self.expression(own, &check.sql),
            ConstraintKind::ForeignKey(link) => {
                for position in link.positions() {
                    self.add(own, (PG_CLASS, link.parent.oid(), position + 1), NORMAL);
                }
                link.index().into_iter().for_each(|it| self.add(own, (PG_CLASS, it.0, 0), NORMAL));
            }
        }
    }

    fn defaults(&mut self, relation: Relation<'_>, table: &UserTable) {
        for (position, column) in table.typed_columns().iter().enumerate() {
            let Some(sql) = stored_default(self.scope.catalog, relation, column) else { continue };
            let own = (PG_ATTRDEF, table.default_oid(position), 0);
            let kind = if column.generation.is_some() { INTERNAL } else { AUTOMATIC };
            self.add(own, (PG_CLASS, table.oid(), position + 1), kind);
            self.expression(own, &sql);
        }
    }

    fn index(&mut self, index: &IndexRelation) {
        let own = (PG_CLASS, index.oid, 0);
        for number in index.numbers.iter().filter_map(|number| usize::try_from(*number).ok()) {
            self.add(own, (PG_CLASS, index.table.oid(), number), AUTOMATIC);
        }
        index.form().unwrap_or_default().formulas().for_each(|it| self.expression(own, &it.sql));
    }

    fn sequence(&mut self, sequence: &Sequence) {
        let own = (PG_CLASS, sequence.oid, 0);
        let (table, position, kind) = match sequence.table.object() {
            Some(Object::Sequence(None)) => return,
            Some(Object::Sequence(Some(owner))) => {
                let Some(table) = self.scope.catalog.table(&owner.table) else { return };
                (table, table.positions(&[owner.column]).pop(), AUTOMATIC)
            }
            _ => {
                let kind = if sequence.is_serial { AUTOMATIC } else { INTERNAL };
                (&sequence.table, sequence.table.position(&sequence.column), kind)
            }
        };
        let Some(position) = position else { return };
        self.add(own, (PG_CLASS, table.oid(), position + 1), kind);
        if !sequence.is_standalone() {
            let schema = self.scope.schema_oid(&table.shown_schema()).unwrap_or(oids::PUBLIC);
            self.add(own, (PG_NAMESPACE, schema, 0), NORMAL);
        }
    }

    /// Adds the types and the relations that a stored text names.
    fn expression(&mut self, dependent: Address, sql: &str) {
        let scope = self.scope;
        for mentioned in mentions(&tokenize(sql).unwrap_or_default()) {
            let referenced = match mentioned {
                Mentioned::Relation(name) => {
                    names::relation(scope, &name.text).ok().map(|it| (PG_CLASS, it.oid()))
                }
                Mentioned::Type(schema, name) => scope
                    .find_type(Some(&schema.text), &name.text)
                    .and_then(|own| identity(scope, own)),
                Mentioned::Function(..) => None,
            };
            referenced
                .into_iter()
                .for_each(|(class, oid)| self.add(dependent, (class, oid, 0), NORMAL));
        }
    }
}
