//! Statistics of tables and requests. The responses are the messages of the gRPC service
//! `Statistics`.

use crate::client::Client;
use crate::request::Request;
use crate::service::{Call, Repeats, Sets};

pub use breccia_api::v1::{
    BusyKey, BusyKeysRequest, BusyKeysResponse, ClientConnection, CompactRequest, CompactResponse,
    CompactedReplica, ConnectionsRequest, ConnectionsResponse, Contents, InterruptRequest,
    InterruptResponse, LargeKey, MissingPart, ShardContents, SlowRequest, SlowRequestsRequest,
    SlowRequestsResponse, StageTime, StatsRequest, StatsResponse, TableStats,
};

/// A request `Q` with the response `A` that is always safe to retry.
type Question<Q, A> = Request<Call<Q, A, Repeats>>;

impl Client {
    /// Counts the rows and bytes of one table or of all. An exact count reads every row, so give a
    /// large table a long [`deadline`](Request::deadline).
    pub fn stats(&self, request: StatsRequest) -> Question<StatsRequest, StatsResponse> {
        Call::new(self, "/breccia.v1.Statistics/Stats", None, request)
    }

    /// Frees the space of a table's deleted, expired and overwritten rows, and returns when every
    /// replica is done. Give a large table a long [`deadline`](Request::deadline).
    pub fn compact(
        &self,
        request: CompactRequest,
    ) -> Request<Call<CompactRequest, CompactResponse, Sets>> {
        Call::new(self, "/breccia.v1.Statistics/Compact", None, request)
    }

    /// Lists the latest slow requests of all nodes, newest first.
    pub fn slow_requests(
        &self,
        request: SlowRequestsRequest,
    ) -> Question<SlowRequestsRequest, SlowRequestsResponse> {
        Call::new(self, "/breccia.v1.Statistics/Slow", None, request)
    }

    /// Lists the PostgreSQL connections of all nodes.
    pub fn connections(&self) -> Question<ConnectionsRequest, ConnectionsResponse> {
        Call::new(self, "/breccia.v1.Statistics/Connections", None, ConnectionsRequest {})
    }

    /// Cancels the statement of a PostgreSQL connection, or closes the connection.
    pub fn interrupt(
        &self,
        request: InterruptRequest,
    ) -> Request<Call<InterruptRequest, InterruptResponse, Sets>> {
        Call::new(self, "/breccia.v1.Statistics/Interrupt", None, request)
    }

    /// Lists the keys with the most requests in this minute and the previous one, busiest first.
    pub fn busy_keys(
        &self,
        request: BusyKeysRequest,
    ) -> Question<BusyKeysRequest, BusyKeysResponse> {
        Call::new(self, "/breccia.v1.Statistics/Busy", None, request)
    }
}
