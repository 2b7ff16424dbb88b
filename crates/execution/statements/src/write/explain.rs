//! Describes how a write runs.

use std::sync::Arc;
use std::time::Instant;

use breccia_postgres_dialect::Analyzed;
use breccia_postgres_dialect::explain::{Actual, Executor, Explanation, Node, Options, Target};
use breccia_postgres_dialect::write::{
    Keys, Operation, Outcome, PassWork, TableWrite, Write, WritePlan, Written,
};
use breccia_postgres_values::{Error, Result};
use futures::future::BoxFuture;

use super::{allows_short_path, is_non_atomic, pass};
use crate::{Request, Statements};

const COMMAND: &str = "one command, which the key's shard evaluates";
const TRANSACTION: &str = "one transaction, which the shards evaluate";
const GUARDED: &str = "one transaction of guarded rows, which this node computes";
const LINKED: &str = "one transaction, which also enforces foreign keys";
const LOAD: &str = "a non-atomic load";
const PROGRAM_PASS: &str = "a non-atomic pass, which the shards evaluate";
const COMPUTED_PASS: &str = "a non-atomic pass of guarded rows, which the leaders compute";

struct Strategy<'a> {
    description: &'static str,
    query: Option<&'a Arc<Analyzed>>,
}

impl Statements {
    /// Returns the output of `explain` for a write, which also runs if the options say so.
    ///
    /// # Errors
    /// As [`Statements::write`].
    pub fn explain<'a>(
        &'a self,
        statement: &'a Arc<Write>,
        options: Options,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            let WritePlan::Single(write) = &statement.plan else {
                return Err(Error::unsupported("EXPLAIN of this statement")
                    .with_hint("Explain each write and each query of WITH by itself."));
            };
            self.sql.check_available().await?;
            self.check_may_write(&write.table.name)?;
            let describing = self.explanation(write, options.analyzes, request);
            let mut explanation = request.interruptible(describing).await?;
            let mut count = 0;
            if options.analyzes {
                let began = Instant::now();
                let Outcome::Done(written) = self.write(statement, request).await? else {
                    return Ok(Outcome::Outdated);
                };
                count = written.count;
                explanation.elapsed = Some(began.elapsed());
                explanation.plan.actual = Some(Actual { rows: count, loops: 1, rows_read: None });
            }
            Ok(Outcome::Done(Written { count, rows: explanation.rows(options) }))
        })
    }

    /// With `analyzes`, the write's query runs once more for its measurements, before the write.
    async fn explanation(
        &self,
        write: &TableWrite,
        analyzes: bool,
        request: Request<'_>,
    ) -> Result<Explanation> {
        let Strategy { description, query } = strategy(write, request).await?;
        let description = if write.affects_links { LINKED } else { description };
        let mut plan = Node::new("ModifyTable", Vec::new());
        plan.operation = Some(match write.verb() {
            "INSERT" => "Insert",
            "UPDATE" => "Update",
            "MERGE" => "Merge",
            _ => "Delete",
        });
        plan.target = Some(Target::table(&write.table.sql_name().name, None));
        plan.shards = (description == COMMAND).then_some(1);
        plan.add_text("Method", description.to_owned());
        let mut executor = Executor::Rows;
        if let Some(query) = query {
            let input;
            (input, executor) = self.plan(query, analyzes, request).await?;
            plan.children.push(input);
        }
        Ok(Explanation { plan, executor, elapsed: None })
    }
}

async fn strategy<'a>(write: &'a TableWrite, request: Request<'_>) -> Result<Strategy<'a>> {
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
        Operation::Merge(merge) => Strategy { description: GUARDED, query: Some(&merge.query) },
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
