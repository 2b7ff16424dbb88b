//! Stores a node's shards in RocksDB, behind small traits. An in-memory implementation passes the
//! same conformance suite. No other crate uses RocksDB directly.
//!
//! The crate has two layers. The lower layer is the [`Engine`], which stores ordered bytes per
//! shard and writes them in atomic batches. The upper layer interprets the bytes: [`key`] and
//! [`row`] define the layouts, [`TableReader`] reads rows, versions and scans from any state of a
//! shard, and [`Transaction`] is a write command's view of the shard while it is applied.
//!
//! The replicated log has a database of its own: [`LogStore`].
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod engine;
pub mod error;

pub mod collection;
pub mod journal;
pub mod key;
pub mod row;

pub mod batch;
pub mod export;
pub mod table;
pub mod transaction;

mod cached;
mod claim;
mod entries;
mod layer;
mod lazy;
mod marks;
mod scratch;
mod segments;
mod slots;
mod stats;
mod transient;

pub mod log;
pub mod memory;
pub mod retention;
pub mod rocks;

pub use batch::{Captured, Pending, Replaced, ReplacedRow, ShardBatch, Sweep};
pub use cached::CachedView;
pub use engine::{
    Applied, Bounds, Cursor, Durability, Engine, HeldSnapshot, Lookup, MemoryUsage, Reader,
    ShardEngine, Usage, WriteStall,
};
pub use error::StoreError;
pub use export::{CapturedExport, ExportFault};
pub use layer::{Changes, Layered, overlay};
pub use lazy::LazySnapshot;
pub use log::{LogOp, LogRow, LogStore, MemoryLog, RocksLog, RocksLogOptions, ScanLimits};
pub use marks::RowMarks;
pub use memory::MemoryEngine;
pub use retention::RetentionRules;
pub use rocks::{
    ForeignDamage, ForeignDatabase, ForeignError, IfMissing, RocksEngine, RocksOptions,
};
pub use row::StoredRow;
pub use scratch::{Scratch, ScratchFile};
pub use segments::{Segments, Storable};
pub use slots::{SlotFilter, SlotRules};
pub use stats::{RangeStats, StatsQuery};
pub use table::{
    Patch, Piece, RowIter, RowRef, ScanRange, Segment, SegmentScan, TableReader, VersionRef,
};
pub use transaction::{NewVersion, Savepoint, Transaction};
pub use transient::{is_out_of_space, transient_remedy};
