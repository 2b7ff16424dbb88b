//! Turns the actions of an `alter table` into one schema change.

use breccia_postgres_values::cast::coercion;

use crate::column::is_text;
use crate::schema::duplicate_column;
use crate::unique::take_id;
use crate::{
    Change, Check, Column, ColumnDefault, ColumnId, Comment, Commented, Domain, Error, ForeignKey,
    Generation, Identity, IndexForm, Key, Lineage, Modifier, Object, Referrer, Result, Rewrite,
    Schema, SqlIndex, SqlState, Type,
};

/// One action of an `alter table`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Alteration {
    /// Adds a column, which gets the next id. Existing rows get the JSON in `fill`, or null.
    AddColumn { column: Column, fill: Option<String> },
    /// Renames a column.
    RenameColumn { from: String, to: String },
    /// Drops a column, and the constraints that use it.
    DropColumn { name: String },
    /// Casts a column, in UTC. Checks that read it must be dropped first, and added again.
    Retype { name: String, ty: Type, modifier: Modifier },
    /// Gives a column a type and values that only a copy of the table can compute.
    Recompute { name: String, ty: Type, modifier: Modifier },
    /// Sets or drops a column's `not null`.
    SetNotNull { name: String, is_not_null: bool },
    /// Sets or drops a column's default.
    SetDefault { name: String, default: Option<ColumnDefault> },
    /// Sets or drops a column's identity.
    SetIdentity { name: String, identity: Option<Identity> },
    /// Sets the name of a column's sequence, or has it derived.
    NameSequence { column: String, name: Option<String> },
    /// Verifies a check that was added with `not valid`.
    ValidateCheck { name: String },
    /// Adds a check, whose program uses the positions after the preceding alterations.
    AddCheck(Check),
    /// Drops a constraint or an index.
    DropConstraint { name: String },
    /// Renames a constraint or an index.
    RenameConstraint { from: String, to: String },
    /// Replaces the text of a check, after one of its columns was renamed.
    RewordCheck { name: String, sql: String },
    /// Adds a primary key with this constraint name.
    AddPrimaryKey { name: String, columns: Vec<String> },
    /// Adds a unique constraint, or a unique index.
    AddUnique { name: String, form: IndexForm, is_constraint: bool },
    /// Turns a unique index into a constraint with this name.
    AdoptUnique { index: String, name: String },
    /// Adds an index that is not unique.
    AddIndex(SqlIndex),
    /// Replaces the texts or the types in an index's definition, which must keep its meaning.
    RewordIndex { name: String, form: IndexForm },
    /// Adds a foreign key, or replaces the one with its id. The caller checks the rows.
    PutForeignKey(ForeignKey),
    /// Makes the table the parent of a foreign key.
    AddReferrer(Referrer),
    /// Removes the parent's half of the foreign key with this id.
    DropReferrer(u64),
    /// Sets or drops the domain of a column.
    SetDomain { name: String, domain: Option<Box<Domain>> },
    /// Replaces the text of a generated column's expression, or makes the column an ordinary one.
    RewordGeneration { name: String, generation: Option<Box<Generation>> },
    /// Replaces the definition of a view, a sequence or a type.
    SetObject(Object),
    /// Sets or drops a comment.
    SetComment { on: Commented, text: Option<String> },
    /// Records the owner.
    SetOwner(String),
}

/// The new schema, while alterations are applied to it.
struct Draft {
    schema: Schema,
    /// Whether existing rows may violate the new schema.
    needs_check: bool,
    /// Whether the rows need other keys, or values that no rewrite can compute.
    needs_copy: bool,
}

impl Schema {
    /// Returns the first phase of the change that makes all of `alterations`, or none of them. The
    /// result has no change in progress if the rows need no pass.
    pub fn alter(&self, alterations: &[Alteration]) -> Result<Self> {
        if self.change.is_some() && !crate::is_draft(self.revision) {
            let message = "another schema change of this table is in progress";
            return Err(Error::new(SqlState::OBJECT_IN_USE, message));
        }
        let current =
            Self { revision: self.revision.saturating_add(1), change: None, ..self.clone() };
        let mut draft = Draft { schema: current.clone(), needs_check: false, needs_copy: false };
        for alteration in alterations {
            draft.apply(alteration.clone())?;
        }
        let rewrites = draft.rewrites(self)?;
        let mut target = Box::new(draft.schema.completed()?);
        let current = Self { last_unique_id: target.last_unique_id, ..current };
        target.change = (!rewrites.is_empty()).then_some(Change::Rewrite(rewrites));
        if draft.needs_copy {
            Ok(Self { change: Some(Change::Rekey { target }), ..current })
        } else if draft.needs_check {
            Ok(Self { change: Some(Change::Check { target }), ..current })
        } else {
            Ok(*target)
        }
    }
}

impl Draft {
    fn apply(&mut self, alteration: Alteration) -> Result<()> {
        match alteration {
            Alteration::AddColumn { column, fill } => {
                self.check_unused(&column.name)?;
                let id = ColumnId(self.schema.last_column_id.0.saturating_add(1));
                self.schema.last_column_id = id;
                let lineage = Lineage::Added(fill.filter(|json| json != "null"));
                self.schema.columns.push(Column { id, lineage, ..column });
                self.schema.is_packed = true;
            }
            Alteration::RenameColumn { from, to } => self.rename_column(&from, to)?,
            Alteration::DropColumn { name } => self.drop_column(&name)?,
            Alteration::Retype { name, ty, modifier } => self.retype(&name, ty, modifier)?,
            Alteration::Recompute { name, ty, modifier } => self.recompute(&name, ty, modifier)?,
            Alteration::SetNotNull { name, is_not_null } => {
                if !is_not_null && self.is_in_key(&name) {
                    let message = format!("column \"{name}\" is in the primary key");
                    return Err(Error::new(SqlState::INVALID_TABLE_DEFINITION, message));
                }
                self.column(&name)?.is_not_null = is_not_null;
            }
            Alteration::SetDefault { name, default } => self.column(&name)?.default = default,
            Alteration::SetIdentity { name, identity } => {
                let column = self.column(&name)?;
                column.identity = identity;
                column.sequence.take_if(|_| identity.is_none());
            }
            Alteration::NameSequence { column, name } => self.column(&column)?.sequence = name,
            Alteration::AddCheck(check) => {
                self.needs_check |= !check.is_not_valid;
                self.schema.checks.push(check);
            }
            Alteration::ValidateCheck { name } => {
                self.needs_check |= std::mem::take(&mut self.check(&name)?.is_not_valid);
            }
            Alteration::AddUnique { name, form, is_constraint } => {
                self.schema.add_unique(name, form, is_constraint);
                self.needs_check = true;
            }
            Alteration::AdoptUnique { index, name } => {
                for unique in self.schema.uniques.iter_mut().filter(|it| it.name == index) {
                    unique.name.clone_from(&name);
                    unique.is_constraint = true;
                }
            }
            Alteration::DropConstraint { name } => self.drop_constraint(&name)?,
            Alteration::RenameConstraint { from, to } => self.rename_constraint(&from, to)?,
            Alteration::RewordCheck { name, sql } => self.check(&name)?.sql = sql,
            Alteration::AddPrimaryKey { name, columns } => {
                let columns = self.ids(&columns)?;
                if self.schema.key != Key::Generated {
                    let message = "the table already has a primary key";
                    return Err(Error::new(SqlState::INVALID_TABLE_DEFINITION, message));
                }
                self.schema.key = Key::Columns { name, columns };
                self.needs_copy = true;
            }
            other => self.describe(other)?,
        }
        Ok(())
    }

    /// Applies the alterations that leave the columns and the keys as they are.
    fn describe(&mut self, alteration: Alteration) -> Result<()> {
        let schema = &mut self.schema;
        match alteration {
            Alteration::AddIndex(index) => schema.indexes.push(index),
            Alteration::RewordIndex { name, form } => {
                if let Some(unique) = schema.uniques.iter_mut().find(|it| it.name == name) {
                    unique.form = Some(Box::new(form));
                } else if let Some(index) = schema.indexes.iter_mut().find(|it| it.name == name) {
                    index.form = form;
                }
            }
            Alteration::PutForeignKey(key) => {
                match schema.foreign_keys.iter_mut().find(|own| own.id == key.id) {
                    Some(own) => *own = key,
                    None => schema.foreign_keys.push(key),
                }
            }
            Alteration::AddReferrer(referrer) => schema.referrers.push(referrer),
            Alteration::DropReferrer(id) => schema.referrers.retain(|it| it.id != id),
            Alteration::SetDomain { name, domain } => self.column(&name)?.domain = domain,
            Alteration::RewordGeneration { name, generation } => {
                self.column(&name)?.generation = generation;
            }
            Alteration::SetObject(object) => schema.object = Some(object),
            Alteration::SetComment { on, text } => {
                schema.comments.retain(|comment| comment.on != on);
                schema.comments.extend(text.map(|text| Comment { on, text }));
            }
            Alteration::SetOwner(owner) => schema.owner = Some(owner),
            _ => return Err(Error::internal("an alteration was not applied")),
        }
        Ok(())
    }

    fn rename_constraint(&mut self, from: &str, to: String) -> Result<()> {
        for comment in &mut self.schema.comments {
            if let Commented::Constraint(name) | Commented::Index(name) = &mut comment.on
                && name == from
            {
                name.clone_from(&to);
            }
        }
        let keys = self.schema.foreign_keys.iter_mut().map(|key| &mut key.name);
        let mut names = keys.chain(self.schema.indexes.iter_mut().map(|index| &mut index.name));
        if let Some(name) = names.find(|name| *name == from) {
            *name = to;
            return Ok(());
        }
        match &mut self.schema.key {
            Key::Columns { name, .. } | Key::Template { name, .. } if name == from => *name = to,
            _ => match self.schema.uniques.iter_mut().find(|unique| unique.name == from) {
                Some(unique) => unique.name = to,
                None => self.check(from)?.name = to,
            },
        }
        Ok(())
    }

    fn drop_constraint(&mut self, name: &str) -> Result<()> {
        self.schema.comments.retain(|comment| {
            !matches!(&comment.on, Commented::Constraint(on) | Commented::Index(on) if on == name)
        });
        if self.schema.key.name() == Some(name) {
            self.drop_key();
        } else if let Some(at) = self.schema.foreign_keys.iter().position(|it| it.name == name) {
            self.schema.foreign_keys.remove(at);
        } else if let Some(at) = self.schema.indexes.iter().position(|it| it.name == name) {
            self.schema.indexes.remove(at);
        } else if let Some(position) = self.schema.uniques.iter().position(|it| it.name == name) {
            self.schema.uniques.remove(position);
        } else {
            self.check(name)?;
            self.schema.checks.retain(|check| check.name != name);
        }
        Ok(())
    }

    fn rename_column(&mut self, from: &str, to: String) -> Result<()> {
        self.position(from)?;
        self.check_unused(&to)?;
        let column = self.column(from)?;
        if let Some(stored) = column.lineage.json_name(from).map(str::to_owned) {
            column.lineage =
                if stored == to { Lineage::Original } else { Lineage::Renamed(stored) };
        }
        column.name = to;
        self.schema.is_packed = true;
        Ok(())
    }

    fn drop_column(&mut self, name: &str) -> Result<()> {
        if self.is_in_key(name) {
            self.drop_key();
        }
        let position = self.position(name)?;
        let dropped = self.schema.columns.remove(position);
        self.schema.dropped_names.extend(dropped.lineage.json_name(name).map(str::to_owned));
        self.schema.is_packed = true;
        let id = dropped.id;
        self.schema.uniques.retain(|unique| !unique.to_form().uses(id));
        self.schema.indexes.retain(|index| !index.form.uses(id));
        self.schema.foreign_keys.retain(|key| !key.columns.contains(&id));
        self.schema
            .comments
            .retain(|it| it.on != Commented::Column(id) && it.on != Commented::Sequence(id));
        self.schema.checks.retain(|check| !check.program.columns().contains(&position));
        for check in &mut self.schema.checks {
            check.program.close_gap(position);
        }
        Ok(())
    }

    fn retype(&mut self, name: &str, ty: Type, modifier: Modifier) -> Result<()> {
        let position = self.position(name)?;
        let column = self.column(name)?;
        if is_same_enum(column.ty, ty) {
            column.ty = ty;
            return Ok(());
        }
        if self.schema.checks.iter().any(|check| check.program.columns().contains(&position)) {
            return Err(Error::unsupported("changing the type of a column that a check reads"));
        }
        let is_in_key = self.is_in_key(name);
        let column = self.column(name)?;
        if coercion(column.ty, ty).is_none() {
            let message = format!("cannot cast type {} to {ty}", column.ty);
            return Err(Error::new(SqlState::CANNOT_COERCE, message));
        }
        let keeps_keys = (column.ty == ty && column.modifier == modifier)
            || (column.ty.is_integer() && ty.is_integer())
            || (is_text(column.ty) && is_text(ty));
        column.ty = ty;
        column.modifier = modifier;
        if is_in_key && !keeps_keys { self.recompute(name, ty, modifier) } else { Ok(()) }
    }

    fn recompute(&mut self, name: &str, ty: Type, modifier: Modifier) -> Result<()> {
        let column = self.column(name)?;
        column.ty = ty;
        column.modifier = modifier;
        // A template spells only the types of an import.
        if self.is_in_key(name)
            && let Some(name) = self.schema.key.name().map(str::to_owned)
        {
            self.schema.key = Key::Columns { name, columns: self.schema.key.columns() };
        }
        self.needs_copy = true;
        Ok(())
    }

    fn drop_key(&mut self) {
        self.schema.key = Key::Generated;
        self.needs_copy = true;
    }

    /// Compares the columns with the old ones, and notes whether the rows need a check.
    fn rewrites(&mut self, before: &Schema) -> Result<Vec<Rewrite>> {
        let mut rewrites = Vec::new();
        for new in &self.schema.columns {
            let column = new.id;
            let Some(old) = before.column_with_id(column) else {
                match new.lineage.fill() {
                    Some(json) => new.verify(json)?,
                    None => self.needs_check |= new.is_not_null,
                }
                self.needs_check |= new.domain.is_some();
                continue;
            };
            self.needs_check |= (new.is_not_null && !old.is_not_null) || restricts_domain(old, new);
            if !keeps_members(old, new) {
                self.needs_check = true;
                rewrites.push(Rewrite::Cast { column, from: old.ty, modifier: old.modifier });
                // Converted values have other digests, and may have become equal.
                for unique in &mut self.schema.uniques {
                    if unique.columns.contains(&column) {
                        unique.id = take_id(&mut self.schema.last_unique_id);
                    }
                }
            }
        }
        Ok(rewrites)
    }

    fn is_in_key(&self, name: &str) -> bool {
        self.schema.column(name).is_some_and(|it| self.schema.key.columns().contains(&it.id))
    }

    fn check_unused(&self, name: &str) -> Result<()> {
        if self.schema.column(name).is_some() { Err(duplicate_column(name)) } else { Ok(()) }
    }

    fn ids(&mut self, names: &[String]) -> Result<Vec<ColumnId>> {
        names.iter().map(|name| self.column(name).map(|column| column.id)).collect()
    }

    fn position(&self, name: &str) -> Result<usize> {
        self.schema.position(name).ok_or_else(|| undefined_column(name))
    }

    fn column(&mut self, name: &str) -> Result<&mut Column> {
        let found = self.schema.columns.iter_mut().find(|column| column.name == name);
        found.ok_or_else(|| undefined_column(name))
    }

    fn check(&mut self, name: &str) -> Result<&mut Check> {
        self.schema.checks.iter_mut().find(|check| check.name == name).ok_or_else(|| {
            Error::new(SqlState::UNDEFINED_OBJECT, format!("constraint \"{name}\" does not exist"))
        })
    }
}

/// Whether every member of the old column fits the new one, with the same meaning.
fn keeps_members(old: &Column, new: &Column) -> bool {
    if old.ty.is_integer() && new.ty.is_integer() {
        old.ty.length() <= new.ty.length()
    } else if is_text(old.ty) && is_text(new.ty) {
        old.modifier.length().unwrap_or(i32::MAX) <= new.modifier.length().unwrap_or(i32::MAX)
    } else {
        (old.ty == new.ty && old.modifier == new.modifier) || is_same_enum(old.ty, new.ty)
    }
}

/// Whether `new` is the enum `old` with another name or more labels.
fn is_same_enum(old: Type, new: Type) -> bool {
    old.oid() == new.oid()
        && old
            .enumeration()
            .zip(new.enumeration())
            .is_some_and(|(old, new)| old.labels.iter().all(|label| new.position(label).is_some()))
}

/// Whether the new column's domain has a constraint that the values need not satisfy.
fn restricts_domain(old: &Column, new: &Column) -> bool {
    let old = old.domain.as_ref();
    new.domain.as_ref().is_some_and(|new| {
        let had = |check: &Check| {
            old.is_some_and(|it| it.checks.iter().any(|it| it.program == check.program))
        };
        (new.is_not_null && old.is_none_or(|it| !it.is_not_null)) || !new.checks.iter().all(had)
    })
}

fn undefined_column(name: &str) -> Error {
    Error::new(SqlState::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist"))
}
