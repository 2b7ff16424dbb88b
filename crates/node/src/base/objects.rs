//! Keeps the commands that change a single table from breaking the SQL objects around it.

use breccia_meta::ClusterState;
use breccia_schema::{Column, Object, Schema, Type, quote_identifier};
use breccia_types::RequestError;
use breccia_types::sql_name::SqlName;
use breccia_types::table::live_name;

/// How a stored expression ends the name of a sequence.
const SEQUENCE_END: &str = "'::regclass";

/// Rejects the drop of a table that a view reads, or whose sequences would be affected.
pub(crate) fn check_unneeded(state: &ClusterState, table: &str) -> Result<(), RequestError> {
    let name = SqlName::of(table);
    // A derived name is only known to start with that of the table.
    let columns = schema_of(state, table).into_iter().flat_map(|schema| &schema.columns);
    let identities = columns.filter(|column| column.identity.is_some());
    let starts = Vec::from_iter(
        identities.map(|it| it.sequence.clone().unwrap_or_else(|| format!("{}_", name.name))),
    );
    let names_sequence = |sql: &str| starts.iter().any(|start| sql.contains(start));
    for (other, schema) in schemas(state).filter(|(other, _)| *other != table) {
        let mut defaults = schema.columns.iter().flat_map(|it| &it.default).map(|it| &it.sql);
        let depends = match &schema.object {
            Some(Object::Sequence(owner)) => owner.iter().any(|owner| owner.table == table),
            Some(Object::View(view) | Object::MaterializedView(view)) => {
                view.references.iter().any(|it| {
                    it.target == table
                        || (!state.tables.contains_key(&it.target) && names_sequence(&it.target))
                })
            }
            _ => defaults.any(|sql| sql.contains(SEQUENCE_END) && names_sequence(sql)),
        };
        if depends {
            return Err(RequestError::rejected(format!(
                "{other:?} depends on table {table:?}; use DROP TABLE in SQL"
            )));
        }
    }
    Ok(())
}

/// Rejects giving a table an earlier schema that no longer fits its types, sequences or views.
pub(crate) fn check_fit(
    state: &ClusterState,
    table: &str,
    earlier: &Schema,
) -> Result<(), RequestError> {
    let live = schema_of(state, table);
    let is_kept = |name: &String| {
        let ty = |schema: &Schema| schema.column(name).map(|column| column.ty);
        live.and_then(ty) == ty(earlier)
    };
    let views = schemas(state).filter_map(|(_, schema)| schema.object.as_ref()?.view());
    let references = views.flat_map(|view| &view.references).filter(|it| it.target == table);
    let mut seen = references.flat_map(|it| &it.columns).flat_map(|it| &it.present);
    if seen.all(is_kept) && fitted(state, table, earlier.clone()) == *earlier {
        return Ok(());
    }
    Err(RequestError::rejected(format!(
        "the previous copy of {table:?} no longer fits the table's types, sequences or views; \
         copy its rows with SQL instead"
    )))
}

/// Adapts a schema from an export or a backup to the types and sequences that exist now. Without
/// them, an enum becomes text, a domain its base type, and a default is omitted.
pub(crate) fn fitted(state: &ClusterState, table: &str, mut schema: Schema) -> Schema {
    let database = SqlName::of(table).database;
    let mut lost = Vec::new();
    for column in &mut schema.columns {
        if let Some(old) = column.ty.enumeration() {
            let name = SqlName::new(&database, &old.schema, &old.name);
            let present = match schema_of(state, &name.stored()).and_then(|it| it.object.as_ref()) {
                Some(Object::Enum(ty)) => Some(*ty),
                _ => None,
            };
            let has_labels = |ty: &Type| {
                ty.enumeration()
                    .is_some_and(|new| old.labels.iter().all(|it| new.position(it).is_some()))
            };
            let present = present.filter(has_labels);
            lost.extend(present.is_none().then(|| format!("::{}", qualified(&name))));
            column.ty.scalar = present.unwrap_or(Type::TEXT).scalar;
        }
        if !has_domain(state, &database, column) {
            column.domain = None;
        }
        column.default.take_if(|default| !has_sequences(state, table, &default.sql));
    }
    let retype = |sql: &mut String| lost.iter().for_each(|it| *sql = sql.replace(it, "::text"));
    for column in &mut schema.columns {
        column.default.iter_mut().for_each(|default| retype(&mut default.sql));
        column.generation.iter_mut().for_each(|it| retype(&mut it.formula.sql));
    }
    schema.checks.iter_mut().for_each(|check| retype(&mut check.sql));
    let uniques = schema.uniques.iter_mut().filter_map(|unique| unique.form.as_deref_mut());
    for form in uniques.chain(schema.indexes.iter_mut().map(|index| &mut index.form)) {
        form.formulas_mut().for_each(|formula| retype(&mut formula.sql));
    }
    schema
}

/// Whether a column's domain exists, and has no other constraints than the column's copy of it.
fn has_domain(state: &ClusterState, database: &str, column: &Column) -> bool {
    let Some(domain) = column.domain.as_ref() else { return true };
    let present = schema_of(state, &domain.name).filter(|it| it.object == Some(Object::Domain));
    let is_same = |base: &Column| {
        (base.ty, base.is_not_null, &base.default)
            == (column.ty, domain.is_not_null, &domain.default)
    };
    SqlName::of(&domain.name).database == database
        && present.is_some_and(|it| it.checks == domain.checks && it.columns.iter().all(is_same))
}

/// Whether the sequences in a default exist. Those that the live table uses must.
fn has_sequences(state: &ClusterState, table: &str, sql: &str) -> bool {
    let named = sql.matches(SEQUENCE_END).count();
    let database = SqlName::of(table).database;
    let live = schema_of(state, table).into_iter().flat_map(|schema| &schema.columns);
    let sequences = schemas(state).filter(|(_, it)| matches!(it.object, Some(Object::Sequence(_))));
    let names = sequences.map(|(name, _)| SqlName::of(name)).filter(|it| it.database == database);
    let found =
        names.map(|name| sql.matches(&format!("'{}{SEQUENCE_END}", qualified(&name))).count());
    named == 0
        || live.flat_map(|it| &it.default).any(|it| it.sql == sql)
        || found.sum::<usize>() == named
}

fn qualified(name: &SqlName<'_>) -> String {
    format!("{}.{}", quote_identifier(&name.schema), quote_identifier(&name.name))
}

fn schema_of<'s>(state: &'s ClusterState, table: &str) -> Option<&'s Schema> {
    state.schema(state.tables.get(table)?.id).map(|schema| &**schema)
}

fn schemas(state: &ClusterState) -> impl Iterator<Item = (&str, &Schema)> {
    let live = state.tables.keys().filter(|name| live_name(name).is_none());
    live.filter_map(|name| Some((name.as_str(), schema_of(state, name)?)))
}
