//! Offers a query to the short path before it is planned.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use breccia_types::reduce::Progress;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;

use super::{Answer, Asked, Report, Request, Sql, StageReport};
use crate::error::SqlError;
use crate::parameter::Parameter;
use crate::short::ShortAnswer;

impl Sql {
    /// Runs a lookup by key or by index on the calling task, which must poll it regardless of any
    /// client. Returns `None` for any other query and after any failure, and then deducts the time
    /// taken from `asked`. The caller continues with [`Sql::without_short_path`].
    pub fn query_short<'a>(
        &'a self,
        sql: &'a str,
        parameters: &'a [Parameter],
        asked: &'a mut Asked,
    ) -> BoxFuture<'a, Option<ShortAnswer>> {
        if self.is_consistent || !self.node.cluster().is_upgraded() {
            return Box::pin(std::future::ready(None));
        }
        Box::pin(self.short_path.run(&self.node, self.overlay.as_ref(), sql, parameters, asked))
    }

    /// Returns a copy whose [`Sql::query`] does not try [`Sql::query_short`] first.
    #[must_use]
    pub fn without_short_path(self) -> Self {
        Self { tries_short_path: false, ..self }
    }

    pub(super) async fn start_on_any_path(self, mut request: Request) -> Result<Answer, SqlError> {
        let began = Instant::now();
        let Request { sql, parameters, asked, meter, .. } = &mut request;
        if self.tries_short_path
            && let Some(answer) = self.query_short(sql, parameters, asked).await
        {
            let read = answer.coverage.read;
            let shards = answer.coverage.shards_asked as u64;
            meter.add(Progress { shards, rows: read.rows, bytes: read.bytes });
            return Ok(streamed(answer, began));
        }
        self.start_restartable(request).await
    }
}

impl Report {
    /// Whether the query has taken the short path.
    #[must_use]
    pub const fn is_short(&self) -> bool {
        self.is_short
    }
}

fn streamed(answer: ShortAnswer, began: Instant) -> Answer {
    let ShortAnswer { batch, coverage, bytes_gathered, table, .. } = answer;
    let stage = StageReport {
        stage: 0,
        table: table.name.clone(),
        coverage,
        rows_gathered: batch.num_rows(),
        bytes_gathered,
        took: began.elapsed(),
    };
    let stages = Arc::new(Mutex::new(BTreeMap::from([(0, stage)])));
    let report = Report {
        stages: Arc::new(Mutex::new(stages)),
        notes: Vec::new(),
        is_short: true,
        plan: None,
    };
    let schema = batch.schema();
    let batches = stream::iter((batch.num_rows() > 0).then_some(Ok(batch))).boxed();
    Answer { schema, batches, report }
}
