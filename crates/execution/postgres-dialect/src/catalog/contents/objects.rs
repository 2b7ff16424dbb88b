//! The rows that describe schemas, the types of users, extensions and comments.

use breccia_postgres_values::Type;
use breccia_schema::{Commented, Object};
use breccia_types::sql_name::{PUBLIC, SqlName};

use super::{built_in, relations};
use crate::catalog::constraint::Constraint;
use crate::catalog::extension::{EXTENSIONS, PLPGSQL};
use crate::catalog::procedure::Procedure;
use crate::catalog::rows::{Builder, count};
use crate::catalog::{
    EXTENSION_SCHEMA, Relation, Schema, Scope, Sequence, UserTable, acl, names, oids, role, shown,
    types,
};

pub(super) fn schemas(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for (name, oid) in scope.schemas() {
        let marker = scope.catalog.table(&scope.stored_name(name, ""));
        let owner = match role::owner_of(marker.map(|marker| &**marker)) {
            role::OWNER if name == PUBLIC => role::DATABASE_OWNER,
            owner => owner,
        };
        rows.row().set("oid", oid).set_all(&["nspname", "schema_name"], name);
        rows.set("nspowner", role::oid(owner)).set("schema_owner", owner);
        rows.set("nspacl", acl::of_schema(scope, name, owner));
        rows.set("catalog_name", scope.session.database());
    }
}

/// Fills `pg_type`.
pub(super) fn types(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    built_in::generated(scope, rows);
    for own in scope.objects() {
        let (Some(oid), name) = (own.type_oid(), own.bare_name()) else { continue };
        let ty = match (own.object(), own.typed_columns()) {
            (Some(Object::Enum(ty)), _) => {
                start_type(scope, own, *ty, rows);
                rows.set("typtype", "e").set("typcategory", "E");
                set_functions(scope, "enum", None, rows);
                *ty
            }
            (_, [column]) => {
                start_type(scope, own, column.ty, rows);
                rows.set("typtype", "d").set("typcategory", column.ty.category().to_string());
                rows.set("typbasetype", column.ty.oid()).set("typtypmod", column.modifier.0);
                set_functions(scope, "domain", Some(column.ty), rows);
                rows.set("typnotnull", column.is_not_null);
                let default = column.effective_default().map(|default| default.sql.as_str());
                rows.set("typdefault", default.map(|sql| shown::expression(scope, sql)));
                rows.set("typdefaultbin", default).set("typndims", i32::from(column.ty.is_array));
                column.ty
            }
            _ => continue,
        };
        rows.set("oid", oid).set("typname", &*name).set("typarray", oid + 1);
        start_type(scope, own, ty.array(), rows);
        rows.set("oid", oid + 1).set("typname", format!("_{name}")).set("typelem", oid);
        rows.set("typtype", "b").set("typcategory", "A");
        set_functions(scope, "array", None, rows);
    }
}

/// Starts the row of a user's type whose values are like those of `ty`.
fn start_type(scope: &Scope<'_>, own: &UserTable, ty: Type, rows: &mut Builder<'_>) {
    rows.row().set("typnamespace", scope.schema_oid(&own.shown_schema()));
    rows.set("typowner", role::oid(role::owner_of(Some(own))));
    rows.set("typisdefined", true).set("typdelim", ",").set("typtypmod", -1);
    rows.set("typlen", ty.length()).set("typcollation", types::collation(ty));
    if let Some(like) = types::like(ty) {
        rows.set("typbyval", like.is_by_value).set("typalign", like.alignment);
        rows.set("typstorage", like.storage);
    }
}

/// Drivers recognize the kind of a type by these functions. A domain is written like its `base`.
fn set_functions(scope: &Scope<'_>, kind: &str, base: Option<Type>, rows: &mut Builder<'_>) {
    let own = |suffix| Procedure::named(&format!("{kind}_{suffix}")).first().map_or(0, |it| it.oid);
    let base = base.filter(|ty| !ty.is_enum()).and_then(types::like);
    let [output, send] = base.map_or_else(|| ["out", "send"].map(own), |base| base.writers);
    for (column, oid) in [
        ("typinput", own("in")),
        ("typreceive", own("recv")),
        ("typoutput", output),
        ("typsend", send),
    ] {
        rows.set(column, names::reference(scope, oid, Type::REGPROC));
    }
}

pub(super) fn labels(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for own in scope.objects() {
        let Some(Object::Enum(ty)) = own.object() else { continue };
        let labels = ty.enumeration().into_iter().flat_map(|it| &it.labels);
        for ((ordinal, label), order) in labels.enumerate().zip(1_i32..) {
            rows.row().set("oid", oids::part(own.id, ordinal)).set("enumtypid", ty.oid());
            rows.set("enumsortorder", f64::from(order)).set("enumlabel", label.as_str());
        }
    }
}

pub(super) fn domain_constraints(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for domain in scope.objects().filter(|it| it.object() == Some(&Object::Domain)) {
        for constraint in Constraint::all_of(domain, scope.catalog) {
            relations::constraint(scope, &constraint, rows);
            rows.set("contypid", domain.oid());
        }
    }
}

/// Fills `pg_extension` and `pg_available_extensions`.
pub(super) fn extensions(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for extension in EXTENSIONS {
        let stored = scope.catalog.table(&scope.stored_name(EXTENSION_SCHEMA, extension.name));
        let place = if extension.name == PLPGSQL.name {
            Some((oids::PLPGSQL, Schema::Catalog.oid()))
        } else {
            stored.map(|stored| (stored.oid(), oids::PUBLIC))
        };
        if place.is_none() && rows.table.name == "pg_extension" {
            continue;
        }
        let (oid, schema) = place.unwrap_or_default();
        rows.row().set("oid", oid).set("extnamespace", schema).set("extowner", oids::OWNER);
        rows.set_all(&["extname", "name"], extension.name).set("comment", extension.comment);
        rows.set_all(&["extversion", "default_version"], extension.version);
        rows.set("installed_version", place.map(|_| extension.version));
    }
}

/// Fills `pg_description`.
pub(super) fn comments(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    let mut add = |(class, oid): (u32, u32), number: usize, text: &str| {
        rows.row().set("classoid", class).set("objoid", oid);
        rows.set("objsubid", count(number)).set("description", text);
    };
    let public = scope.catalog.table(&scope.stored_name(PUBLIC, ""));
    if public.and_then(|it| it.schema.as_ref()).is_none_or(|it| it.comments.is_empty()) {
        add((oids::PG_NAMESPACE, oids::PUBLIC), 0, "standard public schema");
    }
    add((oids::PG_EXTENSION, oids::PLPGSQL), 0, PLPGSQL.comment);
    for table in scope.objects() {
        let Some(schema) = &table.schema else { continue };
        if schema.object == Some(Object::Extension) && schema.comments.is_empty() {
            let own = EXTENSIONS.iter().filter(|it| it.name == table.bare_name());
            own.for_each(|it| add((oids::PG_EXTENSION, table.oid()), 0, it.comment));
        }
        for comment in &schema.comments {
            let mut number = 0;
            let subject = match &comment.on {
                Commented::Relation => identity(scope, table),
                Commented::Column(id) => schema.position_of(*id).map(|position| {
                    number = position + 1;
                    (oids::PG_CLASS, table.oid())
                }),
                Commented::Sequence(id) => schema.column_with_id(*id).and_then(|column| {
                    let sequence =
                        Sequence::of(scope.catalog, Relation::Table(table), &column.name);
                    Some((oids::PG_CLASS, sequence?.oid))
                }),
                Commented::Constraint(name) => {
                    let mut all = Constraint::all_of(table, scope.catalog).into_iter();
                    all.find(|it| it.name == *name).map(|it| (oids::PG_CONSTRAINT, it.oid))
                }
                Commented::Index(name) => {
                    let index = scope.catalog.stored_relation(&table.sql_name().sibling(name));
                    index.map(|index| (oids::PG_CLASS, index.oid()))
                }
            };
            subject.into_iter().for_each(|subject| add(subject, number, &comment.text));
        }
    }
}

/// Returns the OID of the system table that lists an object, and its own. A database has none.
pub(super) fn identity(scope: &Scope<'_>, table: &UserTable) -> Option<(u32, u32)> {
    Some(match table.object() {
        Some(Object::Namespace) => {
            (oids::PG_NAMESPACE, scope.schema_oid(&table.sql_name().schema)?)
        }
        Some(Object::Enum(_) | Object::Domain) => (oids::PG_TYPE, table.type_oid()?),
        Some(Object::Extension) => (oids::PG_EXTENSION, table.oid()),
        _ => (oids::PG_CLASS, table.oid()),
    })
}

/// Fills `pg_shdescription`.
pub(super) fn database_comments(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for name in scope.databases() {
        let marker = scope.catalog.table(&SqlName::new(name, "", "").stored());
        for comment in marker.and_then(|it| it.schema.as_ref()).iter().flat_map(|it| &it.comments) {
            rows.row().set("classoid", oids::PG_DATABASE).set("objoid", scope.database_oid(name));
            rows.set("description", comment.text.as_str());
        }
    }
}
