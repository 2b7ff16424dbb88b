//! Describes how a write runs.

use std::sync::Arc;

use breccia_postgres_dialect::write::{Keys, Operation, Outcome, PassWork, Write, Written};
use breccia_postgres_dialect::{Analyzed, local};
use breccia_postgres_values::{Result, Value, quote_identifier};
use breccia_sql::postgres::Mode;
use futures::TryStreamExt;
use futures::future::BoxFuture;

use super::{allows_short_path, is_non_atomic, pass};
use crate::{Request, Statements};

const COMMAND: &str = "one command, which the key's shard evaluates";
const TRANSACTION: &str = "one transaction, which the shards evaluate";
const GUARDED: &str = "one transaction of guarded rows, which this node computes";
const LOAD: &str = "a non-atomic load";
const PROGRAM_PASS: &str = "a non-atomic pass, which the shards evaluate";
const COMPUTED_PASS: &str = "a non-atomic pass of guarded rows, which the leaders compute";

struct Strategy<'a> {
    description: &'static str,
    query: Option<&'a Arc<Analyzed>>,
}

impl Statements {
    /// Returns a write's plan as rows of one text column. With `analyzes`, the write also runs.
    ///
    /// # Errors
    /// As [`Statements::write`].
    pub fn explain<'a>(
        &'a self,
        write: &'a Arc<Write>,
        analyzes: bool,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            self.sql.check_available().await?;
            self.check_may_write(write)?;
            let mut lines = request.interruptible(self.plan_lines(write, request)).await?;
            let mut count = 0;
            if analyzes {
                let Outcome::Done(written) = self.write(write, request).await? else {
                    return Ok(Outcome::Outdated);
                };
                count = written.count;
                lines.push(format!("Rows changed: {count}"));
            }
            let rows = lines.into_iter().map(|line| vec![Value::from(line)]).collect();
            Ok(Outcome::Done(Written { count, rows }))
        })
    }

    async fn plan_lines(&self, write: &Write, request: Request<'_>) -> Result<Vec<String>> {
        let Strategy { description, query } = strategy(write, request).await?;
        let table = quote_identifier(&write.table.name);
        let mut lines = vec![format!("{} on {table}: {description}", write.verb())];
        match query {
            Some(query) if local::can_run(query) => lines.push("  Evaluate on this node".into()),
            Some(query) => {
                let plan = self.translated(query, Mode::Explain, request).await?;
                let rows = plan.try_concat().await?;
                for line in rows.iter().flatten() {
                    lines.push(format!("  {}", line.text()?));
                }
            }
            None => {}
        }
        Ok(lines)
    }
}

async fn strategy<'a>(write: &'a Write, request: Request<'_>) -> Result<Strategy<'a>> {
    let is_short = allows_short_path(write, request);
    Ok(match &write.operation {
        Operation::Insert(insert) => {
            let description = if is_non_atomic(write, request) {
                LOAD
            } else if !is_short || !insert.has_short_path() {
                GUARDED
            } else if write.is_by_key() && insert.rows.len() == 1 {
                COMMAND
            } else {
                TRANSACTION
            };
            Strategy { description, query: insert.query.as_ref() }
        }
        Operation::Modify(modify) if is_non_atomic(write, request) => {
            let description = match pass::bind(write, modify, request).await?.work {
                PassWork::Programs { .. } => PROGRAM_PASS,
                PassWork::Computed { .. } => COMPUTED_PASS,
            };
            Strategy { description, query: None }
        }
        Operation::Modify(modify) => {
            match modify.short_path.as_ref().filter(|_| is_short).map(|it| &it.keys) {
                Some(Keys::Given(_)) => Strategy { description: COMMAND, query: None },
                Some(Keys::Query(keys)) => Strategy { description: TRANSACTION, query: Some(keys) },
                None => Strategy { description: GUARDED, query: Some(&modify.query) },
            }
        }
    })
}
