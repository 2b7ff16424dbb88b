//! The clients that write to the altered table, and the values that their responses allow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use breccia_client::ImportRow;
use futures::stream;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;

use super::columns::Columns;
use super::session::{CHECK_VIOLATION, Failure, Interface, SCHEMA_VIOLATION, Session};
use super::shared::{Check, DEADLINE, key};

/// Each writer has its own rows, and overwrites one only after all others, so that audits see every
/// write.
const ROWS_PER_WRITER: i64 = 300;
const WRITER_COUNT: i64 = 6;
/// All ids are below this one.
pub(super) const IDS: i64 = WRITER_COUNT * ROWS_PER_WRITER;
/// The rows that exist from the start, with the value 0.
pub(super) const INITIAL_ROWS: i64 = IDS / 3;
/// The distance between consecutive rows of a writer, which mixes inserts with updates.
const STRIDE: i64 = 101;
const INVALID_EVERY: i64 = 5;
const UPSERT: &str =
    "insert into altered (id, v) values ($1, $2) on conflict (id) do update set v = excluded.v";

pub(super) const WRITERS: [Writer; 6] = [
    Writer {
        route: Route::Statement(Interface::Postgres),
        accepted: "upserts over PostgreSQL",
        rejected: "invalid upserts rejected over PostgreSQL",
    },
    Writer {
        route: Route::Statement(Interface::Rest),
        accepted: "upserts over REST",
        rejected: "invalid upserts rejected over REST",
    },
    Writer {
        route: Route::Statement(Interface::Grpc),
        accepted: "upserts over gRPC",
        rejected: "invalid upserts rejected over gRPC",
    },
    Writer {
        route: Route::RestPut,
        accepted: "puts over REST",
        rejected: "invalid puts rejected over REST",
    },
    Writer {
        route: Route::GrpcPut,
        accepted: "puts over gRPC",
        rejected: "invalid puts rejected over gRPC",
    },
    Writer { route: Route::Import, accepted: "imports", rejected: "invalid imports rejected" },
];

#[derive(Clone, Copy)]
pub(super) struct Writer {
    route: Route,
    pub(super) accepted: Check,
    pub(super) rejected: Check,
}

#[derive(Clone, Copy)]
enum Route {
    Statement(Interface),
    RestPut,
    GrpcPut,
    Import,
}

/// A value for the column `v` of a row. The values of each row ascend.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    id: i64,
    value: i64,
}

/// The writes that have not been rejected.
pub(super) struct Writes {
    acknowledged: BTreeSet<Write>,
    /// The writes that are under way or have an unknown outcome.
    doubtful: BTreeSet<Write>,
}

impl Writer {
    pub(super) async fn run(
        self,
        number: i64,
        columns: Arc<Columns>,
        mut random: StdRng,
    ) -> Result<()> {
        let shared = &columns.shared;
        let mut session = Session::new(shared, DEADLINE, random.random());
        let mut value = 0;
        while shared.continues_after(6, &mut random).await {
            value += 1;
            let id = (value * STRIDE % ROWS_PER_WRITER) * WRITER_COUNT + number;
            let write = Write { id, value };
            columns.writes.lock().doubtful.insert(write);
            let result = self.send(write, &columns, &mut session).await;
            columns.writes.lock().record(write, &result);
            match result {
                Ok(count) => {
                    ensure!(count == 1, "one of the {} changed {count} rows", self.accepted);
                    shared.add(self.accepted);
                }
                Err(failure) => shared.note_error(self.accepted, &failure),
            }
            if value % INVALID_EVERY == 1 {
                let result = self.send(Write { id, value: -1 }, &columns, &mut session).await;
                let Err(failure) = result else {
                    bail!("one of the {} gave row {id} a negative value", self.accepted);
                };
                if failure.has_state(CHECK_VIOLATION) || failure.has_state(SCHEMA_VIOLATION) {
                    shared.add(self.rejected);
                }
                shared.note_error(self.rejected, &failure);
            }
        }
        Ok(())
    }

    /// Statements and imports rely on the default of the changing column. Puts get no defaults, and
    /// keep the old form until a change is complete.
    async fn send(
        self,
        write: Write,
        columns: &Columns,
        session: &mut Session<'_>,
    ) -> Result<i64, Failure> {
        let Write { id, value } = write;
        let whole = columns.form().row(id, value);
        match self.route {
            Route::Statement(interface) => session.execute(interface, UPSERT, &[id, value]).await,
            Route::RestPut => {
                let path = format!("/v1/tables/altered/rows/{id}");
                session.rest("PUT", &path, &whole).await.map(|_| 1)
            }
            Route::GrpcPut => {
                columns.table.put(key(id), whole.to_string()).deadline(DEADLINE).await?;
                Ok(1)
            }
            Route::Import => {
                let rows =
                    vec![ImportRow::put(key(id), json!({ "id": id, "v": value }).to_string())];
                let summary = columns.table.import(stream::iter([rows])).deadline(DEADLINE).await?;
                match summary.failures.first() {
                    None => Ok(summary.rows_written.cast_signed()),
                    Some(row) if row.code == SCHEMA_VIOLATION => {
                        Err(Failure::new(&row.code, &row.message))
                    }
                    Some(row) => Err(Failure::unknown(&row.message)),
                }
            }
        }
    }
}

impl Writes {
    pub(super) fn initial() -> Self {
        let acknowledged = (0..INITIAL_ROWS).map(|id| Write { id, value: 0 }).collect();
        Self { acknowledged, doubtful: BTreeSet::new() }
    }

    fn record(&mut self, write: Write, result: &Result<i64, Failure>) {
        if !matches!(result, Err(Failure::Unknown(_))) {
            self.doubtful.remove(&write);
        }
        if result.is_ok() {
            self.acknowledged.insert(write);
        }
    }

    /// The last acknowledged value of each row.
    pub(super) fn latest(&self) -> BTreeMap<i64, i64> {
        self.acknowledged.iter().map(|write| (write.id, write.value)).collect()
    }

    /// Checks the value of a row in a read that began when `latest` was its last acknowledged one.
    pub(super) fn check(&self, id: i64, found: Option<i64>, latest: Option<i64>) -> Result<()> {
        if let Some(value) = found {
            // A delayed request can overwrite later ones.
            if self.doubtful.contains(&Write { id, value }) {
                return Ok(());
            }
            let is_known = self.acknowledged.contains(&Write { id, value });
            ensure!(is_known, "row {id} has {value}, which was rejected or never sent");
        }
        ensure!(found >= latest, "a write is lost: row {id} has {found:?} instead of {latest:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_a_rejected_and_an_invented_write_are_reported() {
        let mut writes = Writes::initial();
        let results =
            [Err(Failure::new("40003", "")), Ok(1), Ok(1), Err(Failure::new("40001", ""))];
        for (value, result) in (1..).zip(results) {
            let write = Write { id: 7, value };
            writes.doubtful.insert(write);
            writes.record(write, &result);
        }
        let latest = Some(writes.latest()[&7]);
        for value in 0..6 {
            assert_eq!(
                writes.check(7, Some(value), latest).is_ok(),
                matches!(value, 1 | 3),
                "{value}"
            );
        }
        assert!(writes.check(7, None, latest).is_err());
        assert!(writes.check(7, None, None).is_ok() && writes.check(7, Some(3), Some(2)).is_ok());
    }
}
