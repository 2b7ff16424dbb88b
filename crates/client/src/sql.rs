//! SQL queries.

use std::future::ready;
use std::time::Duration;

use breccia_api::{PAGE_TIMEOUT_METADATA, v1};
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use futures::future::TryFutureExt;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::consistency::Consistency;
use crate::error::Error;
use crate::events::until_last;
use crate::parameter::Parameter;
use crate::request::{ReadOperation, Request};

pub use breccia_api::v1::query_response::Event as QueryEvent;
pub use breccia_api::v1::{MissingShard, QueryColumn, QueryEnd, QueryFormat};

/// An SQL query. Its result is available as a stream of rows, or as a stream of all events.
#[derive(Debug, Clone)]
pub struct Query {
    message: v1::QueryRequest,
    parameters: Vec<v1::QueryParameter>,
    progress_timeout: Option<Duration>,
}

impl ReadOperation for Query {}

impl Client {
    /// Runs one read-only SQL statement. Shards filter and aggregate their own rows, and the node
    /// that receives the query does the rest. To write, use [`Client::execute`].
    ///
    /// The client's default deadline does not apply to a query that makes progress. To limit the
    /// whole query, set a [deadline](Request::deadline) on the request or on the client.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), breccia_client::Error> {
    /// use futures::TryStreamExt;
    ///
    /// #[derive(serde::Deserialize)]
    /// struct Carrier {
    ///     carrier: String,
    ///     flights: u64,
    /// }
    ///
    /// let query = "select carrier, count(*) as flights from flights group by carrier";
    /// let mut rows = client.sql(query).rows::<Carrier>();
    /// while let Some(Carrier { carrier, flights }) = rows.try_next().await? {
    ///     println!("{carrier}: {flights}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn sql(&self, query: impl Into<String>) -> Request<Query> {
        let message = v1::QueryRequest { sql: query.into(), ..Default::default() };
        self.request(Query { message, parameters: Vec::new(), progress_timeout: None })
    }
}

impl Request<Query> {
    /// Sets the value of the next placeholder: `$1`, `$2` and so on, or each `?` in turn.
    ///
    /// ```no_run
    /// # fn example(client: breccia_client::Client) {
    /// let query = client.sql("select _key from offers where brand in ($1) and price < $2");
    /// let rows = query.bind(["Acme", "O'Neill"]).bind(20).rows::<serde_json::Value>();
    /// # }
    /// ```
    pub fn bind(mut self, value: impl Into<Parameter>) -> Self {
        self.operation.parameters.push(value.into().0);
        self
    }

    /// Leaves out and counts the rows that do not fit a column that the query reads. By default,
    /// such a row fails the query with [`Code::UnfitRow`](crate::Code::UnfitRow).
    pub const fn skip_unfit_rows(mut self) -> Self {
        self.operation.message.skip_unfit_rows = true;
        self
    }

    /// Makes the query read one snapshot, which is the default.
    pub const fn consistent(self) -> Self {
        self.consistency(Consistency::Snapshot)
    }

    /// Allows a result without the shards that cannot be read before the deadline. [`QueryEnd`]
    /// lists those shards.
    pub const fn allow_partial(mut self) -> Self {
        self.operation.message.allow_partial = true;
        self
    }

    /// Sets how long a query without a deadline may wait for its turn or for a shard. The default is
    /// 30 s.
    pub const fn progress_timeout(mut self, timeout: Duration) -> Self {
        self.operation.progress_timeout = Some(timeout);
        self
    }

    /// Streams the rows, each deserialized from a JSON object. `T` can be a struct with a field for
    /// each column, or `serde_json::Value`.
    ///
    /// # Errors
    /// Any [`Error`] except [`Error::OutcomeUnknown`]. An error can follow some rows, which are
    /// then incomplete. A row that cannot be deserialized into `T` yields [`Error::UnfitRow`], and
    /// the stream continues with the next row.
    pub fn rows<T: DeserializeOwned + Send + 'static>(
        self,
    ) -> BoxStream<'static, Result<T, Error>> {
        let rows = self.events(QueryFormat::Ndjson).try_filter_map(|event| {
            ready(Ok(match event {
                QueryEvent::Rows(lines) => Some(stream::iter(read_rows(&lines))),
                _ => None,
            }))
        });
        rows.try_flatten().boxed()
    }

    /// Streams all events of the query: the columns, chunks of rows in this format, progress, and
    /// finally the query's statistics.
    ///
    /// # Errors
    /// Any [`Error`] except [`Error::OutcomeUnknown`]. An error can follow some rows, which are
    /// then incomplete.
    pub fn events(mut self, format: QueryFormat) -> BoxStream<'static, Result<QueryEvent, Error>> {
        self.operation.message.set_format(format);
        let (caller, Query { message, parameters, progress_timeout }) =
            (self.caller, self.operation);
        let message = v1::ParameterizedQueryRequest { query: Some(message), parameters };
        let has_deadline = caller.given_deadline().is_some()
            || caller.cluster.config.deadline != REQUEST_DEADLINE_DEFAULT;
        let millis = progress_timeout.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
        let answer = async move {
            let begun = caller.read(None, message, |node, mut request| async move {
                if !has_deadline {
                    request.metadata_mut().remove("grpc-timeout");
                }
                if let Some(millis) = millis {
                    request.metadata_mut().insert(PAGE_TIMEOUT_METADATA, millis.max(1).into());
                }
                node.parameterized_sql().query(request).await
            });
            let is_last = |event: &QueryEvent| matches!(event, QueryEvent::End(_));
            Ok(until_last(begun.await?, |message| message.event, is_last))
        };
        answer.try_flatten_stream().boxed()
    }
}

fn read_rows<T: DeserializeOwned>(lines: &[u8]) -> Vec<Result<T, Error>> {
    let lines = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let unfit = |line, source| {
        let row = String::from_utf8_lossy(line).into_owned();
        Error::UnfitRow { row, source }
    };
    lines.map(|line| serde_json::from_slice(line).map_err(|error| unfit(line, error))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_of_another_type_is_named_and_the_others_are_read() {
        let rows = read_rows::<Vec<u8>>(b"[1]\n[2,\"x\"]\n[3]\n");
        assert!(
            matches!(&rows[..], [Ok(_), Err(Error::UnfitRow { row, .. }), Ok(_)] if row == "[2,\"x\"]")
        );
    }
}
