//! Responses that arrive as a stream of events, the last of which marks the response as complete.

use futures::stream::{BoxStream, Stream, StreamExt, TryStreamExt, try_unfold};
use tonic::Status;

use crate::error::Error;
use crate::retry::broken_off;

/// Streams the events of a response, up to and including the last. A response that ends earlier is
/// an error. `event` extracts the event from a message; it finds none if a newer version sent an
/// unknown kind of event.
pub(crate) fn until_last<M, E>(
    messages: impl Stream<Item = Result<M, Status>> + Send + Unpin + 'static,
    event: fn(M) -> Option<E>,
    is_last: fn(&E) -> bool,
) -> BoxStream<'static, Result<E, Error>>
where
    M: Send + 'static,
    E: Send + 'static,
{
    try_unfold(Some(messages), move |open| async move {
        let Some(mut messages) = open else { return Ok(None) };
        while let Some(message) = messages.try_next().await.map_err(broken_off)? {
            if let Some(event) = event(message) {
                let open = (!is_last(&event)).then_some(messages);
                return Ok(Some((event, open)));
            }
        }
        Err(broken_off(Status::unavailable("the response is incomplete")))
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    #[tokio::test]
    async fn an_answer_without_its_last_event_is_an_error() {
        let events = |events: Vec<Option<u8>>| {
            let messages = stream::iter(events.into_iter().map(Ok));
            until_last(messages, |event| event, |event| *event == 9).collect::<Vec<_>>()
        };
        let whole = events(vec![Some(1), None, Some(9), Some(2)]).await;
        assert!(matches!(whole[..], [Ok(1), Ok(9)]), "{whole:?}");
        let broken = events(vec![Some(1)]).await;
        assert!(matches!(broken[..], [Ok(1), Err(Error::Unreachable { .. })]), "{broken:?}");
    }
}
