//! Creates and drops indexes.

use std::time::Duration;

use breccia_node::{IndexState, IndexStatus};
use breccia_postgres_dialect::ddl::IndexName;
use breccia_postgres_values::{Error, SqlState};
use breccia_types::{RequestError, Right};
use tokio::time::{Instant, sleep, timeout};

use super::{Failure, rejected_or_unknown};
use crate::progress::Notices;
use crate::{Request, Statements};

/// How long `create index` waits for the build, and the bounds on the pause between its checks.
const BUILD_WAIT_MAX: Duration = Duration::from_secs(600);
const BUILD_POLL_MIN: Duration = Duration::from_millis(5);
const BUILD_POLL_MAX: Duration = Duration::from_millis(100);

impl Statements {
    pub(super) async fn create_index(
        &self,
        index: &IndexName,
        columns: &[String],
        request: Request<'_>,
    ) -> Result<(), Failure> {
        self.node.access().check_right_on(Right::Manage, &index.table)?;
        let created =
            match self.node.indexes().create(&index.table, columns, Some(&index.name)).await {
                Ok(created) if created.is_new => created,
                Ok(_) => return Err(Failure::Outdated),
                Err(error @ RequestError::InvalidArgument { .. }) => {
                    return Err(failed_index(error));
                }
                Err(error) => return Err(rejected_or_unknown(error)),
            };
        // The index exists now, and queries are correct without it, so the statement cannot fail.
        self.watch_build(created.status, request).await;
        Ok(())
    }

    /// Waits for the indexes of a table that are being built.
    pub(crate) async fn await_builds(&self, table: &str, request: Request<'_>) {
        for status in self.node.indexes().list(Some(table)).await.unwrap_or_default() {
            self.watch_build(status, request).await;
        }
    }

    async fn watch_build(&self, status: IndexStatus, request: Request<'_>) {
        let message = format!("index \"{}\" is still being built", status.index.name);
        let building = timeout(BUILD_WAIT_MAX, self.await_build(status, request));
        if !matches!(request.cancel.run_until_cancelled(building).await, Some(Ok(true))) {
            let warning = Error::new(SqlState::WARNING, message);
            request.host.notice(warning.with_hint("`breccia index list` shows the progress."));
        }
    }

    /// Returns whether the build has ended, or `false` as soon as it has a problem.
    async fn await_build(&self, mut status: IndexStatus, request: Request<'_>) -> bool {
        let indexes = self.node.indexes();
        let began = Instant::now();
        let mut notices = Notices::start();
        while status.state == IndexState::Building && status.problem.is_none() {
            notices.report(request, status.rows, "indexed");
            sleep((began.elapsed() / 16).clamp(BUILD_POLL_MIN, BUILD_POLL_MAX)).await;
            let Ok(all) = indexes.list(Some(&status.table)).await else { return false };
            let Some(next) = all.into_iter().find(|it| it.index.id == status.index.id) else {
                return true;
            };
            status = next;
        }
        status.state != IndexState::Building
    }

    pub(super) async fn drop_indexes(&self, names: &[IndexName]) -> Result<(), Failure> {
        for index in names {
            self.node.access().check_right_on(Right::Manage, &index.table)?;
        }
        let indexes = self.node.indexes();
        for (dropped, index) in names.iter().enumerate() {
            match indexes.drop(&index.table, &index.name).await {
                Ok(false) if dropped == 0 => return Err(Failure::Outdated),
                Err(error) if dropped == 0 => return Err(rejected_or_unknown(error)),
                Ok(_) | Err(RequestError::UnknownTable { .. }) => {}
                Err(error) => {
                    let message =
                        format!("only {dropped} of the indexes are known to be dropped: {error}");
                    return Err(Error::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, message).into());
                }
            }
        }
        Ok(())
    }
}

/// The analysis finds the errors that PostgreSQL has, so an invalid index exceeds our own limits.
pub(super) fn failed_index(error: RequestError) -> Failure {
    match error {
        RequestError::InvalidArgument { argument: "index", reason } => {
            Error::new(SqlState::FEATURE_NOT_SUPPORTED, reason).into()
        }
        error => error.into(),
    }
}
