//! The table names under which the relations of SQL's databases and schemas are stored.
//!
//! A name is `relation`, `schema~relation` or `database~schema~relation`. The first two belong to
//! the default database, and the first to its schema `public`. A byte that a table's name cannot have
//! is written as `@` and two hexadecimal digits.

use std::borrow::Cow;
use std::fmt::Write;

use crate::table::live_name;

/// The database that every cluster has.
pub const DEFAULT_DATABASE: &str = "breccia";
/// The schema that every database has.
pub const PUBLIC: &str = "public";
/// The start of the name of a connection's temporary schema.
pub const TEMPORARY_PREFIX: &str = "pg_temp_";

const SEPARATOR: char = '~';
const ESCAPE: char = '@';

/// The place of a relation. A schema is stored as a relation with an empty name, and a database as
/// a schema with an empty name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SqlName<'a> {
    /// The database.
    pub database: Cow<'a, str>,
    /// The schema.
    pub schema: Cow<'a, str>,
    /// The name within the schema. That of a staged or previous copy keeps its suffix.
    pub name: Cow<'a, str>,
}

/// The connection to which a temporary schema belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TemporaryOwner<'a> {
    /// The connection's node.
    pub node: u64,
    /// A random number that identifies the connection.
    pub nonce: u32,
    /// The connection's user.
    pub user: &'a str,
}

impl<'a> SqlName<'a> {
    /// Combines the parts of a name.
    #[must_use]
    pub fn new(database: &'a str, schema: &'a str, name: &'a str) -> Self {
        Self { database: database.into(), schema: schema.into(), name: name.into() }
    }

    /// Splits the name of a table.
    #[must_use]
    pub fn of(table: &'a str) -> Self {
        let mut parts = table.rsplitn(3, SEPARATOR).map(unescape);
        let name = parts.next().unwrap_or_default();
        let schema = parts.next().unwrap_or(PUBLIC.into());
        Self { database: parts.next().unwrap_or(DEFAULT_DATABASE.into()), schema, name }
    }

    /// Returns the name of the table.
    #[must_use]
    pub fn stored(&self) -> String {
        let mut stored = String::new();
        if self.database != DEFAULT_DATABASE {
            escape(&self.database, &mut stored);
            stored.push(SEPARATOR);
        }
        if !stored.is_empty() || self.schema != PUBLIC || self.name.is_empty() {
            escape(&self.schema, &mut stored);
            stored.push(SEPARATOR);
        }
        escape(&self.name, &mut stored);
        stored
    }

    /// Returns the name of the table that has another name in the same schema.
    #[must_use]
    pub fn sibling(&self, name: &str) -> String {
        SqlName::new(&self.database, &self.schema, name).stored()
    }

    /// Whether this is a schema or a database that contains the other relation or schema.
    #[must_use]
    pub fn contains(&self, other: &SqlName<'_>) -> bool {
        self.name.is_empty()
            && self.database == other.database
            && (self.schema.is_empty() || self.schema == other.schema)
    }

    /// Returns the connection that owns the schema, if that is temporary.
    #[must_use]
    pub fn temporary_owner(&self) -> Option<TemporaryOwner<'_>> {
        let mut parts = self.schema.strip_prefix(TEMPORARY_PREFIX)?.splitn(3, '_');
        let node = u64::from_str_radix(parts.next()?, 16).ok()?;
        let nonce = u32::from_str_radix(parts.next()?, 16).ok()?;
        Some(TemporaryOwner { node, nonce, user: parts.next()? })
    }
}

impl TemporaryOwner<'_> {
    /// Returns the name of the connection's temporary schema.
    #[must_use]
    pub fn schema(&self) -> String {
        format!("{TEMPORARY_PREFIX}{:x}_{:x}_{}", self.node, self.nonce, self.user)
    }
}

/// Whether a table's name is that of a schema or a database.
#[must_use]
pub fn is_namespace(table: &str) -> bool {
    table.ends_with(SEPARATOR)
}

/// Whether a table's name has a schema.
#[must_use]
pub fn is_qualified(table: &str) -> bool {
    table.contains(SEPARATOR)
}

/// Whether [`SqlName::stored`] can return this text for a relation, a schema or a database.
pub(crate) fn is_canonical(table: &str) -> bool {
    let parts = SqlName::of(table);
    !(parts.database.is_empty() || (parts.schema.is_empty() && !parts.name.is_empty()))
        && live_name(&parts.name).is_none()
        && !table.contains("@00")
        && parts.stored() == table
}

fn escape(part: &str, out: &mut String) {
    let live = live_name(part).unwrap_or(part);
    for (at, byte) in live.bytes().enumerate() {
        let may_follow = byte.is_ascii_digit() || matches!(byte, b'-' | b'.');
        if byte.is_ascii_alphabetic() || byte == b'_' || (at > 0 && may_follow) {
            out.push(byte.into());
        } else {
            _ = write!(out, "{ESCAPE}{byte:02x}");
        }
    }
    out.push_str(part.strip_prefix(live).unwrap_or_default());
}

/// Leaves a part as it is, unless all its escapes are valid.
fn unescape(part: &str) -> Cow<'_, str> {
    let decoded = || {
        let (plain, escaped) = part.split_once(ESCAPE)?;
        let mut bytes = Vec::from(plain);
        for piece in escaped.split(ESCAPE) {
            let (digits, rest) = piece.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend(rest.bytes());
        }
        String::from_utf8(bytes).ok()
    };
    decoded().map_or(Cow::Borrowed(part), Cow::Owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_has_one_stored_form() {
        for (parts, stored) in [
            (["breccia", "public", "prices-2013.v1"], "prices-2013.v1"),
            (["breccia", "public", "_migrations"], "_migrations"),
            (["breccia", "public", "1 ü~@"], "@31@20@c3@bc@7e@40"),
            (["breccia", "app", "orders"], "app~orders"),
            (["breccia", "public", ""], "public~"),
            (["test", "public", "orders"], "test~public~orders"),
            (["test", "", ""], "test~~"),
        ] {
            let name = SqlName::new(parts[0], parts[1], parts[2]);
            assert_eq!(name.stored(), stored);
            assert_eq!(SqlName::of(stored), name);
            assert!(is_canonical(stored), "{stored}");
        }
        for other in ["", "public~t", "breccia~app~t", "@61", "a@2", "~t", "a~b~c~d", "t:staged"] {
            assert!(!is_canonical(other), "{other}");
        }
    }

    #[test]
    fn a_schema_does_not_contain_the_database_with_its_name() {
        let contains = |outer, inner| SqlName::of(outer).contains(&SqlName::of(inner));
        assert!(contains("app~", "app~t") && contains("app~~", "app~public~t"));
        assert!(contains("public~", "t") && !contains("public~", "app~t"));
        assert!(!contains("app~", "app~public~t") && !contains("app~~", "app~t"));
    }
}
