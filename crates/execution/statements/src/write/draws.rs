//! Runs the queries of a write, after those of its `with` clause that must run only once.

use std::sync::Arc;

use breccia_postgres_dialect::Analyzed;
use breccia_postgres_values::Result;
use futures::stream::{self, StreamExt, TryStreamExt};

use super::Execution;
use super::results::check_result;
use crate::load::Batches;
use crate::queries::row_bytes;

impl<'a> Execution<'a> {
    /// Returns an execution whose queries all read the same rows from each volatile `with` query.
    pub(super) async fn with_draws(&self) -> Result<Box<Self>> {
        let table = Arc::clone(&self.table);
        let mut execution = Box::new(Self { table, drawn: self.drawn.clone(), ..*self });
        let mut bytes = 0;
        for draw in &self.write.draws {
            let mut rows = Vec::new();
            let mut batches = execution.rows(&draw.query).await?;
            while let Some(batch) = batches.try_next().await? {
                bytes += batch.iter().map(|row| row_bytes(row)).sum::<usize>();
                check_result(bytes)?;
                rows.extend(batch);
            }
            execution.drawn.add(draw.id, rows);
        }
        Ok(execution)
    }

    /// Like [`Execution::rows`], for the query whose rows the statement writes.
    pub(super) async fn matches(&self, query: &Arc<Analyzed>) -> Result<Batches<'a>> {
        match self.chunk {
            Some(chunk) => Ok(stream::iter([Ok(chunk.rows.clone())]).boxed()),
            None => self.rows(query).await,
        }
    }

    pub(super) async fn rows(&self, query: &Arc<Analyzed>) -> Result<Batches<'a>> {
        let mut query = Arc::clone(query);
        if !self.drawn.is_empty() {
            let drawn = self.drawn.clone();
            query = self.compute(move |_, _| Ok(Arc::new(drawn.fill(&query)))).await?;
        }
        self.statements.rows(&query, self.request).await
    }
}
