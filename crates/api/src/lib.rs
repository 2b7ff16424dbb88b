//! The gRPC interface of Breccia: the messages, clients and servers of package
//! `breccia.v1`. The `.proto` files say what each of them means.

mod convert;
mod json;

/// Package `breccia.v1`, as generated from the `.proto` files.
pub mod v1 {
    #![allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
    #![allow(clippy::indexing_slicing, clippy::wildcard_imports)]

    tonic::include_proto!("breccia.v1");
}

pub use convert::millis;

/// The `.proto` files, compiled: an encoded `google.protobuf.FileDescriptorSet` that is
/// complete (imports included). Server reflection answers from it.
pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("breccia");

/// Response metadata that names an error for programs, such as `unknown-table`.
pub const CODE_METADATA: &str = "breccia-code";
/// Metadata of a read, in REST a header: what it must have seen. `linearizable` is everything that
/// was acknowledged before, `strict` the same without trusting clocks, `stale:MILLISECONDS` what
/// was acknowledged longer ago than that, and any replica that has it may answer.
pub const CONSISTENCY_METADATA: &str = "breccia-consistency";
/// Request metadata that names a call of a program's own service, any text: sent again with the same name, the
/// call counts once.
pub const REQUEST_ID_METADATA: &str = "breccia-request-id";
/// Request metadata, in REST a header, with the value `allow`: the versions that the request writes
/// may be any distance in the future.
pub const FUTURE_VERSIONS_METADATA: &str = "breccia-future-versions";
/// Request metadata of a scan that has no deadline as a whole: how many milliseconds each page may
/// take, instead of 30 seconds.
pub const PAGE_TIMEOUT_METADATA: &str = "breccia-page-timeout-ms";
/// Response metadata that says who must act: `retry`, `fix` or `operator`.
pub const ACTOR_METADATA: &str = "breccia-actor";
