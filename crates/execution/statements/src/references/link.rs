//! The two tables of a foreign key, the conversion of values between them, and the errors.

use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_values::{Context, Error, Result, SqlState, Type, Value, cast, order, text};
use breccia_schema::{ColumnId, ForeignKey, KeyCodec, Reaction, Schema};
use breccia_shard::typed::RowCodec;
use breccia_types::sql_name::SqlName;
use breccia_types::table::live_name;
use breccia_types::{RequestError, Table, TableId};
use bytes::Bytes;

use crate::Request;
use crate::duplicates::may_read;
use crate::errors::definite;
use crate::transaction::{Event, Suspect, conflict};

/// A foreign key as it is now.
pub(crate) struct Link {
    pub(super) key: ForeignKey,
    pub(crate) child: Side,
    pub(crate) parent: Side,
}

/// A table, and its columns in a foreign key.
#[derive(Clone)]
pub(crate) struct Side {
    pub(crate) table: Arc<Table>,
    pub(crate) schema: Arc<Schema>,
    pub(super) positions: Vec<usize>,
    pub(super) types: Vec<Type>,
}

/// Returns the columns that a schema has in the foreign key with an id, in one of the two roles.
type Half = fn(&Schema, u64) -> Option<&[ColumnId]>;

impl Link {
    /// Returns `None` if the foreign key has been dropped since `written` was changed.
    pub(crate) async fn find(
        node: &Node,
        id: u64,
        written: TableId,
        request: Request<'_>,
    ) -> Result<Option<Self>> {
        let catalog = request.host.scope().catalog;
        // The user may have no permission on the other table.
        let node = &node.asked_by(breccia_node::Identity::Internal);
        let child = Side::find(node, id, referencing, catalog.referrers_of(id)).await?;
        let parent = Side::find(node, id, referenced, catalog.referenced_by(id)).await?;
        let key =
            child.as_ref().and_then(|it| it.schema.foreign_keys.iter().find(|it| it.id == id));
        match (key.cloned(), child, parent) {
            (None, ..) => Ok(None),
            (Some(key), Some(child), Some(parent))
                if [child.table.id, parent.table.id].contains(&written) =>
            {
                Ok(Some(Self { key, child, parent }))
            }
            _ => Err(conflict("a concurrent change to a table")),
        }
    }

    pub(crate) fn is_reflexive(&self) -> bool {
        self.child.table.id == self.parent.table.id
    }

    /// Returns the table whose types the values of a suspect have.
    pub(super) const fn origin(&self, suspect: &Suspect) -> &Side {
        if matches!(suspect.event, Event::Referenced) { &self.child } else { &self.parent }
    }

    /// Words the error as PostgreSQL does, which shows values only to a user who may read them.
    pub(super) fn violation(
        &self,
        suspect: &Suspect,
        reaction: Reaction,
        user: &Node,
        context: &Context,
    ) -> Error {
        let name = &self.key.name;
        let child = SqlName::of(&self.child.table.name).name;
        let parent = SqlName::of(&self.parent.table.name).name;
        let origin = self.origin(suspect);
        let shown =
            may_read(user, &origin.table.name).then(|| origin.describe(&suspect.values, context));
        let key = shown.flatten().unwrap_or_else(|| "Key".to_owned());
        let changing = format!("update or delete on table \"{parent}\" violates");
        let constraint = format!("foreign key constraint \"{name}\"");
        let error = if matches!(suspect.event, Event::Referenced) {
            let message = format!("insert or update on table \"{child}\" violates {constraint}");
            let detail = if suspect.values.iter().any(Value::is_null) {
                "MATCH FULL does not allow mixing of null and nonnull key values.".to_owned()
            } else {
                format!("{key} is not present in table \"{parent}\".")
            };
            Error::new(SqlState::FOREIGN_KEY_VIOLATION, message).with_detail(detail)
        } else if reaction == Reaction::Restrict {
            let message =
                format!("{changing} RESTRICT setting of {constraint} on table \"{child}\"");
            Error::new(SqlState::RESTRICT_VIOLATION, message)
                .with_detail(format!("{key} is referenced from table \"{child}\"."))
        } else {
            let message = format!("{changing} {constraint} on table \"{child}\"");
            Error::new(SqlState::FOREIGN_KEY_VIOLATION, message)
                .with_detail(format!("{key} is still referenced from table \"{child}\"."))
        };
        error.with_table(&self.child.table.name).with_constraint(name)
    }
}

impl Side {
    /// The statement's catalog only saves a search, because a wait for a lock can outdate it.
    async fn find(
        node: &Node,
        id: u64,
        half: Half,
        expected: Option<&Arc<UserTable>>,
    ) -> Result<Option<Self>> {
        let side = |table: Arc<Table>| {
            let schema = node.catalog().schema_of(table.id)?;
            let ids = half(&schema, id)?;
            let positions = ids.iter().filter_map(|id| schema.position_of(*id)).collect();
            let types = ids.iter().filter_map(|id| Some(schema.column_with_id(*id)?.ty)).collect();
            Some(Self { table, schema, positions, types })
        };
        if let Some(expected) = expected {
            match node.table(&expected.name).await.map(side) {
                Ok(None) | Err(RequestError::UnknownTable { .. }) => {}
                found => return found.map_err(definite),
            }
        }
        let known = node.catalog().known_tables();
        Ok(known.iter().filter(|table| live_name(&table.name).is_none()).cloned().find_map(side))
    }

    pub(crate) fn codec(&self) -> RowCodec {
        RowCodec::named(&self.table.name, Arc::clone(&self.schema))
    }

    pub(crate) fn values_of(&self, row: &[Value]) -> Vec<Value> {
        self.positions.iter().map(|at| row.get(*at).cloned().into()).collect()
    }

    /// Returns bytes that are equal for equal values of this side.
    pub(super) fn spell(&self, values: &[Value]) -> Vec<u8> {
        let mut spelled = Vec::new();
        for (value, ty) in values.iter().zip(&self.types) {
            order::write_key(value, *ty, &mut spelled);
        }
        spelled
    }

    /// Returns the values of this side that equal those of `origin`, if there are any.
    pub(crate) fn adopt(
        &self,
        values: &[Value],
        origin: &Self,
        context: &Context,
    ) -> Option<Vec<Value>> {
        let convert = |(value, (from, to)): (&Value, (&Type, &Type))| {
            if from == to || value.is_null() {
                return Some(value.clone());
            }
            let converted = cast::cast(value.clone(), *from, *to, context).ok()?;
            let back = cast::cast(converted.clone(), *to, *from, context).ok()?;
            (order::key(&back, *from) == order::key(value, *from)).then_some(converted)
        };
        values.iter().zip(origin.types.iter().zip(&self.types)).map(convert).collect()
    }

    /// Returns the codec of the primary key, if that consists of the side's columns.
    pub(crate) fn key_codec(&self) -> Option<KeyCodec> {
        Some(KeyCodec::new(&self.schema)).filter(|codec| self.is_on(codec.positions()))
    }

    /// Returns the stored key of the row with these values, unless no row can have them.
    pub(crate) fn key_of(&self, codec: &KeyCodec, values: &[Value]) -> Option<Bytes> {
        let parts = codec.positions().iter().map(|at| self.value_at(values, *at).cloned());
        codec.of_values(&parts.collect::<Option<Vec<_>>>()?).map(Bytes::from)
    }

    /// Returns the one among the side's values that is for the column at a position.
    pub(super) fn value_at<'v>(&self, values: &'v [Value], position: usize) -> Option<&'v Value> {
        values.get(self.positions.iter().position(|it| *it == position)?)
    }

    pub(super) fn is_on(&self, positions: &[usize]) -> bool {
        positions.len() == self.positions.len()
            && positions.iter().all(|it| self.positions.contains(it))
    }

    fn describe(&self, values: &[Value], context: &Context) -> Option<String> {
        let mut names = Vec::new();
        let mut texts = Vec::new();
        for (position, value) in self.positions.iter().zip(values) {
            let column = self.schema.columns.get(*position).filter(|_| !value.is_null())?;
            names.push(column.name.as_str());
            texts.push(text::to_string(value, column.ty, context).ok()?);
        }
        Some(format!("Key ({})=({})", names.join(", "), texts.join(", ")))
    }
}

fn referencing(schema: &Schema, id: u64) -> Option<&[ColumnId]> {
    Some(&schema.foreign_keys.iter().find(|key| key.id == id)?.columns)
}

fn referenced(schema: &Schema, id: u64) -> Option<&[ColumnId]> {
    Some(&schema.referrers.iter().find(|referrer| referrer.id == id)?.columns)
}
