//! The definitions of the tables and views of `pg_catalog` and `information_schema`.

use std::sync::LazyLock;

use breccia_postgres_values::Type;

use super::{Schema, TableColumn, definitions};

/// The view of an extension, with the columns that Breccia can fill or that tools expect.
const STATEMENTS: &str = "16000 pg_catalog.pg_stat_statements v userid:oid dbid:oid toplevel:bool \
    queryid:int8 query:text plans:int8 total_plan_time:float8 calls:int8 total_exec_time:float8 \
    min_exec_time:float8 max_exec_time:float8 mean_exec_time:float8 stddev_exec_time:float8 \
    rows:int8 shared_blks_hit:int8 shared_blks_read:int8 stats_since:timestamptz";

/// Ordered by OID.
static TABLES: LazyLock<Vec<SystemTable>> = LazyLock::new(|| {
    definitions::lines("relation").chain([STATEMENTS]).filter_map(SystemTable::parse).collect()
});

/// A table or view of PostgreSQL 18's catalog. [`Scope::rows`](super::Scope::rows) reads it.
#[derive(Debug)]
pub struct SystemTable {
    /// The OID that the table has in PostgreSQL.
    pub oid: u32,
    /// The schema.
    pub schema: Schema,
    /// The name, which is unique across both schemas.
    pub name: &'static str,
    /// Whether PostgreSQL defines the relation as a view.
    pub is_view: bool,
    /// The columns. A domain of `information_schema` is replaced by its base type.
    pub columns: Vec<TableColumn>,
}

impl SystemTable {
    /// The hidden last column, which holds the table's own OID.
    pub(super) const OID_COLUMN: &'static str = "tableoid";

    /// Returns all system tables, ordered by OID.
    #[must_use]
    pub fn all() -> &'static [Self] {
        &TABLES
    }

    /// Returns the system table with exactly this name in `schema`.
    #[must_use]
    pub fn named(schema: Schema, name: &str) -> Option<&'static Self> {
        // The name of every user table is looked up here first.
        if schema == Schema::Catalog && !name.starts_with("pg_") {
            return None;
        }
        TABLES.iter().find(|table| table.name == name && table.schema == schema)
    }

    /// Returns the system table with this OID.
    #[must_use]
    pub fn with_oid(oid: u32) -> Option<&'static Self> {
        TABLES.get(TABLES.binary_search_by_key(&oid, |table| table.oid).ok()?)
    }

    /// Returns the position of the column with exactly this name.
    #[must_use]
    pub fn position(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|candidate| candidate.name == column)
    }

    fn parse(line: &'static str) -> Option<Self> {
        let mut words = line.split(' ');
        let oid = words.next()?.parse().ok()?;
        let (schema, name) = words.next()?.split_once('.')?;
        let is_view = words.next()? == "v";
        let mut columns: Vec<_> = words.map(parse_column).collect::<Option<_>>()?;
        if let Some(former) = former_column(name) {
            columns.push(TableColumn { is_hidden: true, ..TableColumn::new(former, Type::TEXT) });
        }
        if !is_view {
            let column = TableColumn::new(Self::OID_COLUMN, Type::OID);
            columns.push(TableColumn { is_nullable: false, is_hidden: true, ..column });
        }
        Some(Self { oid, schema: Schema::named(schema)?, name, is_view, columns })
    }
}

impl PartialEq for SystemTable {
    fn eq(&self, other: &Self) -> bool {
        self.oid == other.oid
    }
}

/// Returns a column that PostgreSQL 17 renamed, but that psql 15 and 16 read for `\l` and `\dO`.
fn former_column(table: &str) -> Option<&'static str> {
    match table {
        "pg_database" => Some("daticulocale"),
        "pg_collation" => Some("colliculocale"),
        _ => None,
    }
}

fn parse_column(word: &str) -> Option<TableColumn> {
    let (name, type_name) = word.trim_end_matches('!').split_once(':')?;
    // Only empty tables, such as the planner's statistics, have types that we lack.
    let ty = Type::from_name(type_name).unwrap_or(Type::TEXT);
    Some(TableColumn { is_nullable: !word.ends_with('!'), ..TableColumn::new(name, ty) })
}
