//! The items of internal crates that a program needs to embed a node.
//!
//! An item that is listed here becomes part of the supported API.

pub mod types {
    //! The tables, rows, requests, ids and errors in the methods of [`Node`](crate::Node).
    //!
    //! A [`Table`] creates the commands for [`Node::write`](crate::Node::write), for example with
    //! [`Table::put`] and [`Table::merge`].

    pub use breccia_store::WriteStall;
    pub use breccia_types::access::{Denial, PasswordHash, Token, TokenId};
    pub use breccia_types::changes::{Change, ChangePage, Event, Part, Start};
    pub use breccia_types::kv::{
        Cursor, Direction, Expiry, History, KvReply, KvWrite, Page, Row, RowVersion, Scan, Version,
    };
    pub use breccia_types::table::{RowKind, TableError, TableRef};
    pub use breccia_types::time::{ManualClock, SystemClock};
    pub use breccia_types::transaction::{Committed, Step};
    pub use breccia_types::{
        AccessMode, Actor, Authorities, AuthorityId, Clock, ClusterId, Column, ColumnType,
        DecimalType, Function, FunctionKind, FunctionLimits, Grant, Level, Member, MemberStatus,
        ModuleDigest, NodeClock, NodeId, Partition, RequestError, RequestId, Retention, Right,
        ShardId, Slot, Table, TableId, TableKind, TableOptions, TableView, Timestamp, User,
        UserChange, monoid, redis, strings, wire,
    };
}

pub mod reduce {
    //! Reductions: functions that run on every shard, and whose results are combined.
    //!
    //! [`Node::reduce`](crate::Node::reduce) runs a built-in [`Aggregate`]. To run your own
    //! reduction, implement [`Reduce`], add it to the [`Reductions`] in the
    //! [`ReduceConfig`](crate::ReduceConfig) of every node, and call
    //! [`Node::reduce_with`](crate::Node::reduce_with).

    pub use breccia_shard::reduce::{Misfit, Reduce, ReduceError, Reductions, Rows, Sight};
    pub use breccia_store::RowRef;
    pub use breccia_types::ReductionId;
    pub use breccia_types::reduce::{
        Aggregate, Coverage, FieldPath, FieldPathError, Gaps, Input, KeyRange, Meter, Misfits,
        MissingShard, Progress, Read, Scope,
    };
}

pub mod route {
    //! Route methods: requests that a shard's leader serves from its memory.
    //!
    //! Implement [`Route`], add it to the [`Routes`](crate::Routes) of every node, and call
    //! [`Node::route`](crate::Node::route) with the slot that [`slot_of`] returns for a key.

    pub use breccia_ring::slot_of;
    pub use breccia_shard::Route;
}

pub mod service {
    //! Commands of your own in the replicated log, and direct access to the rows of a shard.
    //!
    //! Implement [`Service`], add it to [`NodeConfig::services`](crate::NodeConfig::services) on
    //! every node, and call [`Node::command`](crate::Node::command) to write and
    //! [`Node::ask`](crate::Node::ask) to read. Commands run on every replica, so they must be
    //! deterministic. Most applications should use the services of the `breccia` crate instead,
    //! which have no such restriction.

    pub use breccia_shard::commit::CommitCounts;
    pub use breccia_shard::{DroppedTables, ReadError, Service, ServiceContext, WriteError};
    pub use breccia_store::{
        NewVersion, Reader, RowRef, ScanRange, ShardEngine, StoreError, StoredRow, TableReader,
        Transaction,
    };
    pub use breccia_types::{Command, Outcome, Rejected, ServiceId};
}
