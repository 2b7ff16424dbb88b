//! Reads the rows that the table of an import already has.

use std::time::{Duration, Instant};

use breccia_client::{Code, Consistency, Error, Row, Table};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use bytes::Bytes;
use futures::TryStreamExt;

/// The number of rows in a sample.
const SAMPLE_ROWS: u32 = 100;
/// The staleness below which followers would reject most reads.
const STALENESS_MIN: Duration = Duration::from_millis(100);
/// The maximum staleness of a read.
const STALENESS_MAX: Duration = Duration::from_secs(1);

/// The rows of a table, as far as the user may read them.
pub(super) struct StoredRows {
    table: Table,
    /// The prefixes of the keys that the user may read.
    readable: Vec<String>,
    opened_at: Instant,
}

impl StoredRows {
    pub(super) fn new(table: Table, readable: Vec<String>) -> Self {
        Self { table, readable, opened_at: Instant::now() }
    }

    pub(super) fn may_read(&self, key: &[u8]) -> bool {
        self.readable.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    pub(super) fn may_read_all(&self) -> bool {
        self.may_read(b"")
    }

    /// Returns the first rows of each readable prefix.
    pub(super) async fn sample(&self, server: &Server) -> Result<Vec<Row>, Failure> {
        let mut sample = Vec::new();
        for prefix in &self.readable {
            let scan = self.table.scan().prefix(prefix.as_bytes()).page_rows(SAMPLE_ROWS);
            let mut pages = scan.pages();
            while let Some(page) = server.ask(pages.try_next()).await? {
                if !page.rows.is_empty() {
                    sample.extend(page.rows);
                    break;
                }
            }
        }
        Ok(sample)
    }

    /// Calls `on_row` in order with each of these rows that exists, and the position of its key.
    /// The reads see every write that preceded the import.
    pub(super) async fn visit(
        &self,
        keys: &[Bytes],
        mut on_row: impl FnMut(usize, Row),
    ) -> Result<(), Error> {
        // A node with a replica then need not fetch the rows from their leader.
        let max = self.opened_at.elapsed().min(STALENESS_MAX);
        let consistency = if max < STALENESS_MIN {
            Consistency::Linearizable
        } else {
            Consistency::Stale { max }
        };
        let mut done = 0;
        // A response has a maximum size, so a part that is too large is halved.
        let mut length = keys.len();
        while let Some(part) = keys.get(done..).and_then(|rest| rest.chunks(length.max(1)).next()) {
            let rows = match part {
                [only] => self.table.get(only).await.map(|row| vec![row]),
                _ => self.table.multi_get(part).consistency(consistency).await,
            };
            if part.len() > 1 && rows.as_ref().is_err_and(is_too_large) {
                length = part.len() / 2;
                continue;
            }
            for (position, row) in (done..).zip(rows?) {
                row.into_iter().for_each(|row| on_row(position, row));
            }
            done += part.len();
        }
        Ok(())
    }
}

fn is_too_large(error: &Error) -> bool {
    error.code() == Some(Code::InvalidArgument)
}
