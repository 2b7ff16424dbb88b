//! The part of a read that is the same in every execution of a statement.

use std::sync::Arc;

use breccia_lookup::{Decoder, Field, FieldOrder, PrimaryKey, Shape, VALUE, modifier_of};
use breccia_node::Node;
use breccia_postgres_dialect::reading::{Access, Path};
use breccia_postgres_dialect::{TableColumn, UserTable};
use breccia_schema::{Column, KeyCodec, Presenter, Schema, committed_revision};
use breccia_shard::unique::ENTRIES;
use breccia_types::{Index, Retention, Table};

use crate::conditions::at_shards;

/// An [`Access`] in terms of the stored table.
pub(crate) struct Prepared {
    pub(crate) table: Arc<Table>,
    pub(crate) schema: Option<Arc<Schema>>,
    pub(crate) shape: Arc<Shape>,
    /// The shape of the entries of a unique constraint, if the access relies on one.
    pub(crate) entries: Option<Arc<Shape>>,
    /// The position of `_key` among the table's columns, if the access reads it.
    pub(crate) key_column: Option<usize>,
    /// `None` unless the key of every row follows from its columns.
    pub(crate) primary_key: Option<(PrimaryKey, KeyCodec)>,
    /// The indexes whose first column the access reads.
    pub(crate) indexes: Vec<Index>,
}

impl Prepared {
    /// Returns `None` if the table no longer has the columns of the access.
    pub(crate) fn of(access: &Access, table: &Arc<Table>, node: &Node) -> Option<Arc<Self>> {
        let prepare = || Self::new(access, table, node).map(Arc::new);
        let kept = access.prepared.get_or_init(|| Box::new(prepare()));
        match kept.downcast_ref::<Option<Arc<Self>>>() {
            Some(Some(kept)) if Arc::ptr_eq(&kept.table, table) || kept.table == *table => {
                Some(Arc::clone(kept))
            }
            _ => prepare(),
        }
    }

    fn new(access: &Access, table: &Arc<Table>, node: &Node) -> Option<Self> {
        let described = &*access.table;
        let schema = described.schema.clone();
        let fields = access.columns.iter().map(|column| field(described, *column, table));
        let order = access.order.iter().map(|key| {
            let field = access.columns.iter().position(|column| *column == key.column)?;
            Some(FieldOrder {
                field,
                is_descending: key.is_descending,
                nulls_first: key.nulls_first,
            })
        });
        let shape = Shape {
            table: table.view(),
            owner: table.id,
            revision: schema.as_ref().map(|schema| committed_revision(schema.revision)),
            rewritten: schema.clone().filter(|schema| !schema.rewrites().is_empty()),
            fields: fields.collect::<Option<_>>()?,
            order: order.collect::<Option<_>>()?,
        };
        let read_column =
            |name: &str| described.position(name).filter(|it| access.columns.contains(it));
        let mut indexes = node.catalog().searchable_indexes(table.id);
        indexes
            .retain(|index| index.columns.first().and_then(|it| read_column(&it.name)).is_some());
        let has_entries = matches!(access.path, Path::Unique(_)) && shape.rewritten.is_none();
        Some(Self {
            table: Arc::clone(table),
            entries: has_entries.then(|| Arc::new(entries_of(&shape))),
            shape: Arc::new(shape),
            key_column: read_column(UserTable::KEY),
            primary_key: schema
                .as_ref()
                .and_then(|it| Some((PrimaryKey::of(it)?, KeyCodec::new(it)))),
            indexes,
            schema,
        })
    }

    /// Returns a decoder for the rows that this node supplies.
    pub(crate) fn decoder(&self) -> Decoder {
        Decoder::new(self.table.id, Arc::clone(&self.shape.fields), self.shape.rewritten.clone())
    }
}

fn field(described: &UserTable, position: usize, table: &Table) -> Option<Field> {
    if let Some(column) = described.schema.as_ref().and_then(|it| it.columns.get(position)) {
        return Some(Field::Typed(Column { ty: at_shards(column.ty), ..column.clone() }));
    }
    let TableColumn { name, ty, modifier, .. } = described.columns.get(position)?;
    if name == VALUE
        && let Some(presenter) = described.schema.as_deref().and_then(Presenter::of)
    {
        return Some(Field::Presented(Arc::new(presenter)));
    }
    Field::untyped(table, name).filter(|field| match field {
        Field::Declared(_, declared) if modifier_of(*declared) != *modifier => false,
        field => field.ty() == *ty,
    })
}

fn entries_of(rows: &Shape) -> Shape {
    let entries = ENTRIES.table;
    Shape {
        table: entries.view(Retention::default()),
        owner: rows.owner,
        revision: rows.revision,
        rewritten: None,
        fields: [Field::Bytes].into(),
        order: Vec::new(),
    }
}
