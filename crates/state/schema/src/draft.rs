//! The schema that a transaction has given a table, but has not committed.
//!
//! The table's rows keep their forms until the commit, so a draft has the rewrites from the
//! committed schema and from all earlier drafts of its transaction.

use crate::{Change, Rewrite, Schema};

/// A draft's revision has this bit, a random number below it, and the committed revision in its
/// lower half.
const DRAFT_BIT: u64 = 1 << 62;
const NONCE_BITS: u32 = 30;

/// Whether a revision is that of a draft.
pub const fn is_draft(revision: u64) -> bool {
    revision & DRAFT_BIT != 0
}

/// Returns the revision from which a draft has started, or any other revision unchanged.
pub const fn committed_revision(revision: u64) -> u64 {
    if is_draft(revision) { revision & u32::MAX as u64 } else { revision }
}

impl Schema {
    /// Returns the draft that has the columns and constraints of `target`, which must result from
    /// altering this schema. Returns `None` if the rows must be copied instead, because values
    /// change their type or a former name is used again.
    pub fn drafted(&self, target: &Self, nonce: u32) -> Option<Self> {
        let mut rewrites = Vec::new();
        for rewrite in self.rewrites().iter().chain(target.rewrites()) {
            let is_kept = |column| target.position_of(column).is_some();
            let rewrite = match rewrite {
                Rewrite::Cast { .. } => return None,
                Rewrite::Fill { column, .. } if !is_kept(*column) => continue,
                Rewrite::Rename { column, from } if !is_kept(*column) => {
                    Rewrite::Drop { name: from.clone() }
                }
                other => other.clone(),
            };
            if let Rewrite::Drop { name } | Rewrite::Rename { from: name, .. } = &rewrite
                && target.column(name).is_some()
            {
                return None;
            }
            rewrites.push(rewrite);
        }
        let change = (!rewrites.is_empty()).then_some(Change::Rewrite(rewrites));
        Some(Self { change, ..self.drafted_without_rows(target, nonce) })
    }

    /// Like [`Schema::drafted`], for a table that has never had a row.
    pub fn drafted_without_rows(&self, target: &Self, nonce: u32) -> Self {
        let nonce = u64::from(nonce) % (1 << NONCE_BITS);
        let revision = DRAFT_BIT | nonce << u32::BITS | committed_revision(self.revision);
        Self { revision, change: None, ..target.clone() }
    }

    /// Returns the schema for a copy of the table, all of whose rows have the form of `target`.
    pub fn copied(&self, target: &Self) -> Self {
        Self { revision: committed_revision(self.revision) + 1, change: None, ..target.clone() }
    }

    /// Returns a draft as its commit stores it.
    pub fn published(&self) -> Self {
        Self { revision: committed_revision(self.revision) + 1, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Alteration, Column, ColumnId, Key, Modifier, Type};

    fn column(id: u16, name: &str) -> Column {
        Column::new(ColumnId(id), name, Type::INT4, Modifier::NONE)
    }

    fn rename(from: &str, to: &str) -> Alteration {
        Alteration::RenameColumn { from: from.into(), to: to.into() }
    }

    fn add(name: &str) -> Alteration {
        Alteration::AddColumn { column: column(0, name), fill: Some("1".into()) }
    }

    fn remove(name: &str) -> Alteration {
        Alteration::DropColumn { name: name.into() }
    }

    fn draft(statements: &[Alteration]) -> Option<Schema> {
        let columns = vec![column(1, "a"), column(2, "b")];
        let committed = Schema::new(columns, Vec::new(), Key::Generated).unwrap();
        statements.iter().try_fold(committed, |schema, alteration| {
            let step = schema.alter(std::slice::from_ref(alteration)).unwrap();
            let is_checked = matches!(step.change, Some(Change::Check { .. }));
            schema.drafted(&if is_checked { step.advanced() } else { step }, u32::MAX)
        })
    }

    #[test]
    fn a_draft_rewrites_the_forms_of_all_its_predecessors() {
        let schema = draft(&[rename("a", "c"), add("d"), remove("c"), remove("d")]).unwrap();
        let dropped = ["a", "c", "d"].map(|name| Rewrite::Drop { name: name.into() });
        assert_eq!(schema.rewrites(), dropped);
        assert!(is_draft(schema.revision));
        assert_eq!(committed_revision(schema.revision), 1);
        assert_eq!(schema.published().revision, 2);
    }

    #[test]
    fn a_conversion_or_a_reused_name_needs_a_copy() {
        let ty = Type::TEXT;
        let retype = Alteration::Retype { name: "a".into(), ty, modifier: Modifier::NONE };
        assert_eq!(draft(&[retype]), None);
        assert_eq!(draft(&[remove("a"), add("a")]), None);
        assert_eq!(draft(&[rename("a", "c"), rename("b", "a")]), None);
        assert_eq!(draft(&[rename("a", "c"), rename("c", "a")]), None);
    }
}
