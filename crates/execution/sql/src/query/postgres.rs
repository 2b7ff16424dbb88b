//! Starts a query that has been translated from PostgreSQL's SQL.

use std::sync::Arc;

use breccia_postgres_dialect::Translation;
use breccia_postgres_values::{Error, Result, SqlState};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};

use super::{Asked, Sql};
use crate::nesting;
use crate::overlay::Overlay;
use crate::postgres::plan::Aliases;
use crate::postgres::results::Results;
use crate::postgres::{Event, Mode, error_of, with_advice};

impl Sql {
    /// Returns a copy whose queries run inside a transaction: they see its rows, and record the
    /// reads that its commit must guard.
    #[must_use]
    pub fn with_overlay(self, overlay: Overlay) -> Self {
        Self { overlay: Some(overlay), ..self }
    }

    /// Runs a translated query with the permissions of this engine's node handle. The query starts
    /// when the stream is first polled, and stops on all nodes when the stream is dropped.
    #[must_use]
    pub fn query_postgres(
        &self,
        translation: Translation,
        asked: Asked,
        mode: Mode,
    ) -> BoxStream<'static, Result<Event>> {
        let started = stream::once(self.clone().start_translated(translation, asked, mode));
        let events = started.map_ok(|results| stream::try_unfold(results, step)).try_flatten();
        events.map_err(with_advice).boxed()
    }

    /// Rejects a statement until the cluster's upgrade is finished.
    ///
    /// # Errors
    /// SQLSTATE 57P03, or the error of reading the cluster's feature level.
    pub async fn check_available(&self) -> Result<()> {
        self.node.cluster().check_sql_available().await.map_err(|error| error_of(error.into()))
    }

    async fn start_translated(
        self,
        translation: Translation,
        asked: Asked,
        mode: Mode,
    ) -> Result<Results> {
        self.check_available().await?;
        let locker =
            self.overlay.as_ref().filter(|_| !translation.locked_tables.is_empty()).cloned();
        let prefix = match mode {
            Mode::Rows => "",
            Mode::Explain => "explain ",
            Mode::ExplainAnalyze => "explain analyze ",
        };
        let sql = format!("{prefix}{}", translation.sql);
        nesting::check_translated(&sql).map_err(|error| {
            Error::new(SqlState::STATEMENT_TOO_COMPLEX, "the query is too complex")
                .with_detail(format!("After its translation, {error}."))
        })?;
        let engine = Self {
            programs: Some(Arc::clone(&translation.programs)),
            described_tables: translation.tables.clone(),
            tries_short_path: false,
            aliases: (mode != Mode::Rows).then(|| Arc::new(Aliases(translation.aliases.clone()))),
            ..self
        };
        let meter = Arc::default();
        let answer = engine.query_with(&sql, Vec::new(), &asked, &meter).await.map_err(error_of)?;
        Ok(Results::new(translation, answer, locker))
    }
}

async fn step(mut results: Results) -> Result<Option<(Event, Results)>> {
    let event = results.next().await?;
    Ok(event.map(|event| (event, results)))
}
