//! The OIDs of Breccia's objects.
//!
//! Each table id and index id selects a block of OIDs, in which objects have fixed offsets. OIDs are
//! therefore equal on all nodes, and unique within a system table.

/// The OID of no object, and of objects whose id is too large. System tables omit those.
pub(super) const INVALID: u32 = 0;
/// The only database.
pub(super) const DATABASE: u32 = 5;
/// The role that owns every object.
pub(super) const OWNER: u32 = 10;
/// The signed-in user, unless that user has the owner's name.
pub(super) const USER: u32 = FIRST_BLOCK - 1;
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
/// The number of the only encoding.
pub(super) const UTF8: i64 = 6;

/// Clients assume that lower OIDs belong to built-in objects.
const FIRST_BLOCK: u32 = 16_384;
const BLOCK_LENGTH: u32 = 64;

pub(super) fn table(table_id: u32) -> u32 {
    in_block(table_id, 0)
}

pub(super) fn primary_index(table_id: u32) -> u32 {
    in_block(table_id, 1)
}

pub(super) fn primary_key(table_id: u32) -> u32 {
    in_block(table_id, 2)
}

pub(super) fn index(index_id: u32) -> u32 {
    in_block(index_id, 3)
}

/// Returns the OID of a table's constraint, sequence or default; `ordinal` counts each kind from
/// zero. As in PostgreSQL, objects that different system tables list may share an OID.
pub(super) fn part(table_id: u32, ordinal: usize) -> u32 {
    u32::try_from(ordinal).map_or(INVALID, |ordinal| in_block(table_id, ordinal.saturating_add(4)))
}

/// Returns the OID of the table to which a constraint would belong.
pub(super) fn table_of_constraint(oid: u32) -> u32 {
    oid - oid % BLOCK_LENGTH
}

fn in_block(id: u32, offset: u32) -> u32 {
    if offset >= BLOCK_LENGTH {
        return INVALID;
    }
    let start = id.checked_mul(BLOCK_LENGTH);
    start.and_then(|start| start.checked_add(FIRST_BLOCK + offset)).unwrap_or(INVALID)
}
