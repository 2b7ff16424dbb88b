//! The gRPC interface of Breccia: the messages, clients and servers of the package `breccia.v1`.
//! The `.proto` files document each of them.
//!
//! This crate is part of Breccia's supported API, together with the items that it re-exports. See
//! "API stability" in `docs/rust.md`.

mod convert;
mod indexes;
mod json;
pub mod multiplex;
mod parameters;

/// Package `breccia.v1`, as generated from the `.proto` files.
pub mod v1 {
    #![allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
    #![allow(clippy::indexing_slicing, clippy::wildcard_imports)]

    tonic::include_proto!("breccia.v1");
}

pub use convert::millis;
pub use parameters::parameters_from_json;

/// The compiled `.proto` files, as an encoded `google.protobuf.FileDescriptorSet` that includes all
/// imports. Server reflection is served from it.
pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("breccia");

/// Response metadata with the machine-readable code of an error, such as `unknown-table`.
pub const CODE_METADATA: &str = "breccia-code";
/// Response metadata with the SQLSTATE of a statement that has failed, such as `23505`.
pub const SQLSTATE_METADATA: &str = "breccia-sqlstate";
/// Request metadata (in REST, a header) that sets the consistency of a read:
///
/// - `linearizable` sees every write that was acknowledged before the read.
/// - `strict` gives the same guarantee without relying on clocks.
/// - `stale:MILLISECONDS` sees every write that was acknowledged more than that long ago, and can
///   be served by any replica that has those writes.
/// - `snapshot` is like `linearizable`, and also sees every transaction completely or not at all.
///   Only SQL queries support it.
pub const CONSISTENCY_METADATA: &str = "breccia-consistency";
/// Request metadata with the request id of a call to an application's own service. The id can be
/// any text. A call that is retried with the same id is applied only once.
pub const REQUEST_ID_METADATA: &str = "breccia-request-id";
/// Request metadata (in REST, a header) whose value `allow` lets the request write versions any
/// distance in the future.
pub const FUTURE_VERSIONS_METADATA: &str = "breccia-future-versions";
/// Request metadata for a scan that has no overall deadline: the timeout of each page in
/// milliseconds. The default is 30 seconds.
pub const PAGE_TIMEOUT_METADATA: &str = "breccia-page-timeout-ms";
/// Request metadata for an import, whose value `allow` lets the import write to a service's table
/// that already has rows.
pub const OVERWRITE_METADATA: &str = "breccia-overwrite";
/// Request metadata for an import: the id that the table must have. It keeps a load from continuing
/// in the staged copy of another load. The response to a multi-get has the id of the table that was
/// read, which tells whether several responses come from the same load.
pub const TABLE_ID_METADATA: &str = "breccia-table-id";
/// Request metadata for a scan of a service's table. With the value `rows`, a key or value is
/// returned as text only if an import would restore it from that text, and as its stored bytes
/// otherwise. With `keys`, this applies only to keys.
pub const EXACT_METADATA: &str = "breccia-exact";
/// Request metadata for a scan, whose value `none` allows the rows to be returned in any order. The
/// cost of a page then does not grow with the number of shards.
pub const ORDER_METADATA: &str = "breccia-order";
/// Request metadata for a scan, whose value `true` makes all its pages come from one snapshot. The
/// snapshot lasts as long as the stream, so the scan cannot be resumed from a cursor.
pub const SNAPSHOT_METADATA: &str = "breccia-snapshot";
/// Request metadata for a scan, such as `2/8`, that selects one of several equal shares of the
/// slots.
pub const PART_METADATA: &str = "breccia-part";
/// Request metadata with the id of the cluster that the request is meant for. A node of another
/// cluster rejects the request, and repeats this metadata in its response.
pub const CLUSTER_METADATA: &str = "breccia-cluster";
/// Response metadata that says who must act: `retry`, `fix` or `operator`.
pub const ACTOR_METADATA: &str = "breccia-actor";
/// Request metadata (in REST, a header) with the W3C trace context of a call to an application's
/// own service.
pub const TRACE_METADATA: &str = "traceparent";
