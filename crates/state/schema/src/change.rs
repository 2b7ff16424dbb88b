//! The phases of a schema change, each of which needs one pass over the rows.

use breccia_postgres_values::{cast, order};
use serde::{Deserialize, Serialize};

use crate::{CONTEXT, Column, ColumnId, Error, Modifier, Result, Schema, Type, Value, json};

/// The current phase of a schema change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    /// The table is becoming typed. New rows must fit the schema, but older ones may not.
    Convert,
    /// The schema is still the old one, but new rows must also fit `target` after its rewrites.
    Check {
        /// The schema of the next phase.
        target: Box<Schema>,
    },
    /// The schema is the new one, and rows in the old form are rewritten wherever they are used.
    Rewrite(Vec<Rewrite>),
    /// The rows must be copied while writes wait, as for new keys. Shards never get this phase.
    Rekey {
        /// The schema of the copy.
        target: Box<Schema>,
    },
}

/// An idempotent change to a row. `Fill`, `Rename` and `Drop` occur only in the logs and backups of
/// tables that were not packed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Rewrite {
    /// Stores every row again, packed and without the values of dropped columns.
    Pack,
    /// Adds a member that is absent. An explicit null stays.
    Fill {
        /// The new column.
        column: ColumnId,
        /// The member's value.
        json: String,
    },
    /// Gives a member its column's name.
    Rename {
        /// The renamed column.
        column: ColumnId,
        /// The old name.
        from: String,
    },
    /// Removes a member.
    Drop {
        /// The name of the dropped column.
        name: String,
    },
    /// Converts a member to its column's type. See [`Retyping`].
    Cast {
        /// The retyped column.
        column: ColumnId,
        /// The old type.
        #[serde(with = "crate::column::type_name")]
        from: Type,
        /// The old modifier.
        modifier: Modifier,
    },
}

impl Schema {
    /// Returns the schema that follows once the pass of the current phase has succeeded.
    pub fn advanced(&self) -> Self {
        let revision = self.revision.saturating_add(1);
        match &self.change {
            Some(Change::Check { target } | Change::Rekey { target }) => {
                Self { revision, ..Self::clone(target) }
            }
            _ => Self { revision, change: None, ..self.clone() },
        }
    }

    /// Returns the schema without its restriction, or `None` if the table is then untyped. A
    /// rewrite stays, because some rows already have the new form.
    pub fn abandoned(&self) -> Option<Self> {
        let change = match &self.change {
            Some(Change::Convert) => return None,
            Some(Change::Rewrite(_)) => self.change.clone(),
            _ => None,
        };
        Some(Self { revision: self.revision.saturating_add(1), change, ..self.clone() })
    }

    /// Returns the schema that starts to [pack](Rewrite::Pack) all rows.
    pub fn packing(&self) -> Result<Self> {
        let change = Some(Change::Rewrite(vec![Rewrite::Pack]));
        Ok(Self { change, is_packed: true, ..self.alter(&[])? })
    }

    /// Whether the change in progress only stores the rows again, and alters none of their values.
    pub fn only_packs(&self) -> bool {
        self.rewrites() == [Rewrite::Pack]
    }

    /// Makes a change from `old` also store all rows again, if they look different afterward. That
    /// is how the consumers of a feed get their new form.
    pub fn republish_rows(&mut self, old: &Self) {
        let shape = |schema: &Self| {
            let shown = schema.columns.iter();
            let shown =
                shown.filter(|it| it.id <= old.last_column_id || it.lineage.fill().is_some());
            Vec::from_iter(shown.map(|it| (it.id, it.name.clone())))
        };
        let is_reshaped = self.is_packed && shape(self) != shape(old);
        match &mut self.change {
            Some(Change::Check { target }) => target.republish_rows(old),
            Some(Change::Rewrite(rewrites)) if is_reshaped => rewrites.push(Rewrite::Pack),
            None if is_reshaped => self.change = Some(Change::Rewrite(vec![Rewrite::Pack])),
            _ => {}
        }
    }

    /// Whether every stored row is known to fit the schema, and to have the right key.
    pub const fn is_enforced(&self) -> bool {
        !matches!(self.change, Some(Change::Convert))
    }

    /// The rewrites that stored rows may still need.
    pub fn rewrites(&self) -> &[Rewrite] {
        match &self.change {
            Some(Change::Rewrite(rewrites)) => rewrites,
            _ => &[],
        }
    }
}

/// The conversion of a column's members to a new type.
///
/// A row does not record its form, so a member that fits the new type is left alone. The check
/// phase proves for each row that this gives the result of the cast.
#[derive(Clone, Debug)]
pub struct Retyping {
    old: Column,
    new: Column,
}

impl Retyping {
    /// Describes the conversion of `column` from its former type and modifier.
    pub fn new(column: &Column, ty: Type, modifier: Modifier) -> Self {
        Self { old: Column { ty, modifier, ..column.clone() }, new: column.clone() }
    }

    /// Appends the new form of a member that has either form.
    pub fn apply(&self, json: &str, out: &mut String) -> Result<()> {
        let Err(misfit) = self.new.verify(json) else {
            out.push_str(json);
            return Ok(());
        };
        let value = self.cast(self.old.decode(json).map_err(|_| misfit)?)?;
        // Text such as `today` or a zone's name would not mean the same on every replica.
        if Type::of(self.old.ty.scalar).category() == 'S'
            && Type::of(self.new.ty.scalar).is_datetime()
        {
            return Err(self.unsupported());
        }
        self.new.encode(&value, out)
    }

    /// Checks that a member in the old form would not be misread as the new form.
    pub fn check(&self, json: &str) -> Result<()> {
        let Ok(kept) = self.new.decode(json) else { return Ok(()) };
        let cast = self.cast(self.old.decode(json)?)?;
        let is_same = order::compare(&kept, &cast, self.new.ty).is_eq();
        if is_same { Ok(()) } else { Err(self.unsupported()) }
    }

    fn cast(&self, value: Value) -> Result<Value> {
        let Column { name, ty, modifier, .. } = &self.new;
        json::check_cast(&value, *ty)
            .and_then(|()| cast::cast(value, self.old.ty, *ty, &CONTEXT))
            .and_then(|value| cast::apply_modifier(value, *ty, *modifier, false))
            .map_err(|error| error.with_column(name))
    }

    fn unsupported(&self) -> Error {
        let what = format!("converting this {} to {} in place", self.old.ty, self.new.ty);
        let hint = "Run the statement in a transaction, which copies the table.";
        Error::unsupported(what).with_column(&self.new.name).with_hint(hint)
    }
}
