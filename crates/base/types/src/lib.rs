//! Breccia's ids, limits, time, requests and responses. This crate performs no I/O.
//!
//! Every front end decodes its protocol into these types and encodes its responses from them. The
//! layers below the front ends use only these types.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod digest;
pub mod id;
pub mod instant;
pub mod level;
pub mod limits;
pub mod time;
pub mod version;

pub mod cluster;
pub mod table;

pub mod access;
pub mod authority;
pub mod changes;
pub mod column;
pub mod condition;
pub mod connection;
#[doc(hidden)]
pub mod csv;
pub mod date;
pub mod decimal;
#[doc(hidden)]
pub mod edit;
pub mod entry;
pub mod error;
#[doc(hidden)]
pub mod export;
pub mod function;
pub mod index;
#[doc(hidden)]
pub mod json;
pub mod kv;
#[doc(hidden)]
pub mod locator;
pub mod lock;
pub mod read;
pub mod redis;
pub mod reduce;
#[doc(hidden)]
pub mod sql_name;
pub mod strings;
mod trace;
pub mod transaction;
#[doc(hidden)]
pub mod validity;
mod violation;
pub mod wire;

pub mod monoid {
    //! The kinds of mergeable values, their parameters, and their values in readable form.
    //!
    //! A [`Monoid`] is parsed from a name such as `sum:i64`. [`Monoid::parse_operand`] encodes an
    //! operand for a merge, and [`Monoid::present`] decodes the value of a row.

    pub use breccia_monoid::{
        Accumulator, Distinct, Frequencies, Integers, LastValue, LgK, LgWidth, MeanValue,
        MergeError, MomentsValue, Monoid, Number, NumberType, OperandError, ParseMonoidError,
        Presented, QuantilesValue, RelativeError, Scalar, ScalarType, Scored, StateError,
        TopLength,
    };
}

pub use access::{AccessMode, Grant, Right, User, UserChange};
pub use authority::{Authorities, KeysHeld};
pub use cluster::{Member, MemberStatus};
pub use decimal::DecimalType;
pub use digest::AuthorityId;
pub use entry::{Command, Entry, Outcome, Rejected};
pub use error::{Actor, RequestError, join_parts};
pub use function::{Function, FunctionKind, FunctionLimits, ModuleDigest};
pub use id::{
    ClusterId, Epoch, IndexId, LogIndex, NodeId, ReductionId, ReplicaId, RequestId, ServiceId,
    ShardId, Slot, TableId,
};
pub use index::{Index, IndexColumn};
pub use level::Level;
pub use table::{
    Column, ColumnType, Partition, Retention, Table, TableKind, TableOptions, TableView,
};
pub use time::{Clock, NodeClock, Timestamp};
pub use trace::Trace;
pub use violation::Violation;
