//! The fake node's stream of calls, which accepts only puts.

use breccia_api::v1;
use breccia_api::v1::multiplex_server::Multiplex;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use super::{Answer, Fake};

impl Fake {
    pub(crate) fn accept_streams(&self) {
        self.state(|state| state.multiplexes = true);
    }

    pub(crate) fn end_stream(&self, with: Status) {
        self.state(|state| state.stream_end = Some(with));
    }

    fn on_message(&self, calls: Vec<v1::MultiplexedCall>) -> Result<v1::CallsResponse, Status> {
        self.state(|state| state.seen.multiplexed.push(calls.len()));
        // In reverse, so that only the ids match results to calls.
        let results = calls.into_iter().rev().map(|call| {
            let put = v1::PutRequest::decode(call.request).expect("a put");
            let error = self.on_try(&Request::new(()), Some(&put.request_id)).err().map(Into::into);
            let response = v1::PutResponse { version_micros: put.version_micros.unwrap_or(0) };
            let response = Bytes::from(response.encode_to_vec());
            v1::MultiplexedResult { id: call.id, response, error }
        });
        let response = v1::CallsResponse { results: results.collect() };
        self.state(|state| state.stream_end.take()).map_or(Ok(response), Err)
    }
}

#[tonic::async_trait]
impl Multiplex for Fake {
    type CallsStream = BoxStream<'static, Result<v1::CallsResponse, Status>>;

    async fn calls(
        &self,
        request: Request<Streaming<v1::CallsRequest>>,
    ) -> Answer<Self::CallsStream> {
        self.state(|state| state.seen.openings += 1);
        if !self.state(|state| state.multiplexes) {
            return Err(super::refused("busy", "retry"));
        }
        let fake = self.clone();
        let responses = request.into_inner().map(move |message| fake.on_message(message?.calls));
        Ok(Response::new(responses.boxed()))
    }
}
