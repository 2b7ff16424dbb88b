//! Where the stored rows of a typed table have the value of a column.
//!
//! ```text
//! locator   id varint | 0 original; 1 renamed | former name; 2 added | flag [fill]
//! ```

use serde::{Deserialize, Serialize};

use crate::wire::{DecodeError, Reader, Writer};

/// Finds a column in a packed row, and in a row that is still stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Locator {
    /// The id of the column.
    pub id: u16,
    /// What has happened to the column since its table last stored JSON.
    pub lineage: Lineage,
}

/// The history of a column, as far as rows that were not rewritten depend on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Lineage {
    /// JSON rows have the column under its present name.
    #[default]
    Original,
    /// JSON rows have the column under this name.
    Renamed(String),
    /// Earlier rows lack the column. It has this JSON value in them, or else is null.
    Added(Option<String>),
}

impl Lineage {
    /// Whether this is [`Lineage::Original`].
    #[must_use]
    pub const fn is_original(&self) -> bool {
        matches!(self, Self::Original)
    }

    /// Returns the member's name in JSON rows, for a column that is now called `name`.
    #[must_use]
    pub fn json_name<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        match self {
            Self::Original => Some(name),
            Self::Renamed(former) => Some(former),
            Self::Added(_) => None,
        }
    }

    /// The JSON value of the column in rows that are older than it, unless that is null.
    #[must_use]
    pub fn fill(&self) -> Option<&str> {
        if let Self::Added(fill) = self { fill.as_deref() } else { None }
    }
}

impl Locator {
    /// Writes the locator.
    pub fn put(&self, to: &mut Writer<'_>) {
        to.put_varint(self.id.into());
        match &self.lineage {
            Lineage::Original => to.put_u8(0),
            Lineage::Renamed(former) => {
                to.put_u8(1);
                to.put_bytes(former.as_bytes());
            }
            Lineage::Added(fill) => {
                to.put_u8(2);
                to.put_option(fill.as_ref(), |to, json| to.put_bytes(json.as_bytes()));
            }
        }
    }

    /// Reads a locator.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let id = from.take_number()?;
        let lineage = match from.take_u8()? {
            0 => Lineage::Original,
            1 => Lineage::Renamed(from.take_text()?),
            2 => Lineage::Added(from.take_option(Reader::take_text)?),
            tag => return Err(from.unknown("lineage", tag)),
        };
        Ok(Self { id, lineage })
    }
}
