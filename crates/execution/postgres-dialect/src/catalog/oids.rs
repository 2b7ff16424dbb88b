//! The OIDs of Breccia's objects.
//!
//! Each table id and index id selects a block of OIDs, in which objects have fixed offsets. OIDs are
//! therefore equal on all nodes, and unique within a system table.

/// The OID of no object, and of objects whose id is too large. System tables omit those.
pub(super) const INVALID: u32 = 0;
/// The default database.
pub(super) const DATABASE: u32 = 5;
/// The schema `public`.
pub(super) const PUBLIC: u32 = 2_200;
/// The schema `pg_breccia`.
pub(super) const INTERNAL_SCHEMA: u32 = 13_001;
/// The name `postgres` for the default database.
pub(super) const DATABASE_ALIAS: u32 = 4;
/// The role that owns the objects that no user does.
pub(super) const OWNER: u32 = 10;
/// The role `pg_database_owner`.
pub(super) const DATABASE_OWNER: u32 = 6_171;
/// The extension `plpgsql`.
pub(super) const PLPGSQL: u32 = 13_002;
/// The access method of tables.
pub(super) const HEAP: u32 = 2;
/// The access method of indexes.
pub(super) const BTREE: u32 = 403;
/// The tablespace `pg_default`.
pub(super) const TABLESPACE: u32 = 1663;
/// The collation `default`.
pub(super) const DEFAULT_COLLATION: u32 = 100;
/// The collation `C`.
pub(super) const C_COLLATION: u32 = 950;
/// The language of built-in functions.
pub(super) const INTERNAL_LANGUAGE: u32 = 12;
/// Callable functions are numbered from here, in a range that PostgreSQL's releases leave free.
pub(super) const FIRST_FUNCTION: u32 = 7_000;
/// Casts are numbered from here.
pub(super) const FIRST_CAST: u32 = 14_000;
/// The number of the only encoding.
pub(super) const UTF8: i64 = 6;

/// The system tables that list the objects in `pg_depend` and `pg_description`.
pub(super) const PG_TYPE: u32 = 1_247;
pub(super) const PG_CLASS: u32 = 1_259;
pub(super) const PG_DATABASE: u32 = 1_262;
pub(super) const PG_ATTRDEF: u32 = 2_604;
pub(super) const PG_CONSTRAINT: u32 = 2_606;
pub(super) const PG_NAMESPACE: u32 = 2_615;
pub(super) const PG_REWRITE: u32 = 2_618;
pub(super) const PG_EXTENSION: u32 = 3_079;

/// Clients assume that lower OIDs belong to built-in objects.
const FIRST_BLOCK: u32 = 16_384;
const BLOCK_LENGTH: u32 = 64;
/// The parts that exceed the block of their table continue in a long block above this OID. Tables
/// share one only if their ids differ by a multiple of [`LONG_BLOCKS`].
const FIRST_LONG_BLOCK: u32 = 1 << 31;
const LONG_BLOCK_LENGTH: u32 = 1 << 12;
const LONG_BLOCKS: u32 = (1 << 19) - 1;
/// OIDs that are derived from names lie between this one and its double, at which enums start.
const FIRST_NAMED: u32 = 1 << 29;

pub(super) fn table(table_id: u32) -> u32 {
    in_block(table_id, 0)
}

pub(super) fn primary_index(table_id: u32) -> u32 {
    in_block(table_id, 1)
}

pub(super) fn primary_key(table_id: u32) -> u32 {
    in_block(table_id, 2)
}

/// Returns the OID of the rule that holds the query of a view, which has no primary key.
pub(super) fn rule(table_id: u32) -> u32 {
    primary_key(table_id)
}

pub(super) fn index(index_id: u32) -> u32 {
    in_block(index_id, 3)
}

/// Returns the OID of a part of a table. `ordinal` counts its sequences, the indexes of its schema,
/// its defaults and its constraints, in this order.
pub(super) fn part(table_id: u32, ordinal: usize) -> u32 {
    match u32::try_from(ordinal.saturating_add(4)) {
        Ok(offset @ ..BLOCK_LENGTH) => in_block(table_id, offset),
        Ok(offset @ ..LONG_BLOCK_LENGTH) => long_block(table_id) + offset,
        _ => INVALID,
    }
}

/// Returns the OID of the table that has a part with this OID, unless the part is in a long block.
pub(super) fn table_of_part(oid: u32) -> Option<u32> {
    (oid < FIRST_LONG_BLOCK).then_some(oid - oid % BLOCK_LENGTH)
}

pub(super) fn is_in_long_block(oid: u32, table_id: u32) -> bool {
    oid - oid % LONG_BLOCK_LENGTH == long_block(table_id)
}

/// Returns the OID of an object without an id, which is the FNV-1a hash of its name.
pub(super) fn of_name(name: &str) -> u32 {
    let mix = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    FIRST_NAMED + name.bytes().fold(0x811c_9dc5, mix) % FIRST_NAMED
}

fn long_block(table_id: u32) -> u32 {
    FIRST_LONG_BLOCK + table_id % LONG_BLOCKS * LONG_BLOCK_LENGTH
}

fn in_block(id: u32, offset: u32) -> u32 {
    let start = id.checked_mul(BLOCK_LENGTH);
    start.and_then(|start| start.checked_add(FIRST_BLOCK + offset)).unwrap_or(INVALID)
}
