//! Calls many shards with limited concurrency and a common deadline.

use std::future::Future;

use breccia_types::{RequestError, ShardId};
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use tokio::time::{Instant, timeout_at};

/// The concurrency and deadline of calls to many shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scatter {
    /// The maximum number of calls in flight. Zero is treated as one.
    pub concurrency: usize,
    /// The time at which unfinished calls fail with [`RequestError::DeadlineExceeded`].
    pub deadline: Instant,
}

impl Scatter {
    /// Calls every shard, and yields each response or error as it arrives, in any order. Dropping
    /// the stream cancels the remaining calls. A caller that accepts a partial result must report
    /// which shards it covers.
    pub fn each<T, F>(
        self,
        shards: impl IntoIterator<Item = ShardId>,
        call: impl Fn(ShardId) -> F,
    ) -> impl Stream<Item = (ShardId, Result<T, RequestError>)>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let calls = shards.into_iter().map(move |shard| (shard, call(shard)));
        self.run(calls)
    }

    /// Returns the responses of all calls, in the order of `calls`.
    ///
    /// # Errors
    /// The first error of any call. The calls in flight are then dropped.
    pub async fn all<T, F>(self, calls: impl IntoIterator<Item = F>) -> Result<Vec<T>, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let answers = self.run(calls.into_iter().enumerate());
        let answers = answers.map(|(at, answer)| answer.map(|answer| (at, answer)));
        let mut answers: Vec<(usize, T)> = answers.try_collect().await?;
        answers.sort_unstable_by_key(|(at, _)| *at);
        Ok(answers.into_iter().map(|(_, answer)| answer).collect())
    }

    /// Combines the responses of all calls as they arrive, in any order. Only the combined result
    /// and the calls in flight are held in memory, rather than one response per shard.
    ///
    /// # Errors
    /// The first error of any call. The calls in flight are then dropped.
    pub async fn fold<T, A, F>(
        self,
        calls: impl IntoIterator<Item = F>,
        start: A,
        mut combine: impl FnMut(A, T) -> A,
    ) -> Result<A, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let mut answers = std::pin::pin!(self.run(calls.into_iter().map(|call| ((), call))));
        let mut whole = start;
        while let Some(((), answer)) = answers.next().await {
            whole = combine(whole, answer?);
        }
        Ok(whole)
    }

    fn run<K, T, F>(
        self,
        calls: impl IntoIterator<Item = (K, F)>,
    ) -> impl Stream<Item = (K, Result<T, RequestError>)>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let calls = stream::iter(calls).map(move |(key, call)| async move {
            let late = |_| Err(RequestError::DeadlineExceeded);
            (key, timeout_at(self.deadline, call).await.unwrap_or_else(late))
        });
        calls.buffer_unordered(self.concurrency.max(1))
    }
}

#[cfg(test)]
mod tests;
