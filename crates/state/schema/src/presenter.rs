//! Shows the stored rows of a packed table as JSON objects with the table's present columns.
//!
//! Replicas show rows to functions and compare their tags, so a change needs a feature level.

use std::borrow::Cow;
use std::collections::HashMap;

use breccia_types::json::{Malformed, Scanner};
use breccia_types::locator::{Lineage, Locator};
use breccia_types::wire::{DecodeError, Reader, Writer};

use crate::json::quoted;
use crate::packed::damaged;
use crate::{PackedRow, Result, Schema};

/// Shows the rows of one schema. Members have the order of the columns, and keep their spelling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Presenter {
    members: Vec<Member>,
    has_dropped_names: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    name: String,
    /// The text before the value, such as `"name":`.
    lead: String,
    locator: Locator,
}

impl Member {
    fn new(name: String, locator: Locator) -> Self {
        Self { lead: quoted(&name) + ":", name, locator }
    }
}

impl Presenter {
    /// Returns `None` unless the schema is packed. Other rows are shown as they are stored.
    pub fn of(schema: &Schema) -> Option<Self> {
        schema.is_packed.then(|| {
            let members =
                schema.columns.iter().map(|it| Member::new(it.name.clone(), it.locator()));
            Self { members: members.collect(), has_dropped_names: !schema.dropped_names.is_empty() }
        })
    }

    /// Returns the JSON of a stored row, or fails with `XX001`.
    pub fn show<'r>(&self, row: &'r [u8]) -> Result<Cow<'r, [u8]>> {
        let shown = if PackedRow::is_packed(row) {
            PackedRow::parse(row).and_then(|packed| self.show_packed(packed))
        } else if self.keeps_json() {
            return Ok(Cow::Borrowed(row));
        } else {
            self.show_json(row, |it| it.locator.lineage.json_name(&it.name), Lineage::fill)
        };
        shown.map(Cow::Owned).map_err(damaged)
    }

    /// Returns what [`Presenter::show`] gives for the row that a put of this value has stored.
    pub fn show_put(&self, value: &[u8]) -> Result<Vec<u8>> {
        self.show_json(value, |it| Some(&it.name), |_| None).map_err(damaged)
    }

    /// Writes the presenter: `flag: has dropped names | count, (name | locator ...)`.
    pub fn put(&self, to: &mut Writer<'_>) {
        to.put_bool(self.has_dropped_names);
        to.put_many(&self.members, |to, member| {
            to.put_bytes(member.name.as_bytes());
            member.locator.put(to);
        });
    }

    /// Reads a presenter.
    pub fn take(from: &mut Reader) -> std::result::Result<Self, DecodeError> {
        let has_dropped_names = from.take_bool()?;
        let members =
            from.take_many(1, |from| Ok(Member::new(from.take_text()?, Locator::take(from)?)))?;
        Ok(Self { members, has_dropped_names })
    }

    /// Whether rows that are stored as JSON have the present columns.
    fn keeps_json(&self) -> bool {
        let is_kept =
            |it: &Member| matches!(it.locator.lineage, Lineage::Original | Lineage::Added(None));
        !self.has_dropped_names && self.members.iter().all(is_kept)
    }

    fn show_packed(&self, row: PackedRow<'_>) -> std::result::Result<Vec<u8>, Malformed> {
        self.object(row.values().len(), |Member { locator, .. }| {
            row.member(locator.id, &locator.lineage)
        })
    }

    fn show_json(
        &self,
        row: &[u8],
        name_of: fn(&Member) -> Option<&str>,
        fill_of: fn(&Lineage) -> Option<&str>,
    ) -> std::result::Result<Vec<u8>, Malformed> {
        let mut json = Scanner::new(row)?;
        let mut rest = json.open_object()?;
        let mut found = HashMap::with_capacity(self.members.len());
        while let Some(name) = json.next_name(&mut rest)? {
            found.insert(name.unescaped()?, json.raw()?);
        }
        json.end()?;
        self.object(row.len(), |member| {
            let value = name_of(member).and_then(|name| found.get(name).copied());
            Ok(value.or(fill_of(&member.locator.lineage)).unwrap_or_default().as_bytes())
        })
    }

    /// Joins the members that have a value.
    fn object<'a>(
        &'a self,
        value_bytes: usize,
        value_of: impl Fn(&'a Member) -> std::result::Result<&'a [u8], Malformed>,
    ) -> std::result::Result<Vec<u8>, Malformed> {
        let lead_bytes: usize = self.members.iter().map(|it| it.lead.len() + ",".len()).sum();
        let mut out = Vec::with_capacity(value_bytes + lead_bytes + "{}".len());
        out.push(b'{');
        for member in &self.members {
            let value = value_of(member)?;
            if !value.is_empty() {
                out.extend((out.len() > 1).then_some(b','));
                out.extend_from_slice(member.lead.as_bytes());
                out.extend_from_slice(value);
            }
        }
        out.push(b'}');
        Ok(out)
    }
}
