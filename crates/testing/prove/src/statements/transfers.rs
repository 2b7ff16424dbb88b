//! Moves money in SQL transactions, each of which also inserts a receipt.
//!
//! The receipts show which transfers have committed, so an audit knows every balance exactly, even
//! after unknown outcomes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::TryStreamExt;
use futures::future::join;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;
use tokio::time::sleep;

use super::journal::{ACCOUNTS, Journal, Snapshot, Transfer};
use super::session::{Failure, SERIALIZABLE, Session, impatiently};
use super::shared::{Check, DEADLINE, Shared, integer};

const INCREMENTS: Check = "SQL transfers with increments";
const LOCKING: Check = "SQL transfers with `for update`";
const SERIALIZED: Check = "serializable SQL transfers";
const AUDITS: Check = "audits of balances against receipts";
const WAITED: Check = "SQL transfers that waited for another and committed";
const CONFLICTS: Check = "SQL transfers that waited for another and gave 40001";
const UNKNOWN: Check = "SQL transfers with unknown outcomes";
const ROLLED_BACK: Check = "SQL transfers rolled back";
const ABANDONED: Check = "SQL transfers abandoned before the commit";
pub(super) const RECURRING: [Check; 4] = [INCREMENTS, LOCKING, SERIALIZED, AUDITS];
pub(super) const OCCASIONAL: [Check; 5] = [WAITED, CONFLICTS, UNKNOWN, ROLLED_BACK, ABANDONED];

pub(super) const STYLES: [Style; 3] = [
    Style { begin: "begin", read: None, check: INCREMENTS },
    Style {
        begin: "begin",
        read: Some("select cents from sql_balances where id = $1 for update"),
        check: LOCKING,
    },
    Style {
        begin: SERIALIZABLE,
        read: Some("select cents from sql_balances where id = $1"),
        check: SERIALIZED,
    },
];
const ENDINGS: [Ending; 8] = [
    Ending::Commit,
    Ending::Contested,
    Ending::Impatient,
    Ending::Rollback,
    Ending::Commit,
    Ending::Disconnect,
    Ending::Commit,
    Ending::Commit,
];
const ADD: &str = "update sql_balances set cents = cents + $2 where id = $1";
const SET: &str = "update sql_balances set cents = $2 where id = $1";
/// Only the rows of accounts have an amount.
const AUDIT: &str = "select id, cents from sql_balances \
                     union all select id, cast(null as bigint) as cents from sql_receipts";
/// The time in which a rival reaches the locks of an open transfer.
const HEAD_START: Duration = Duration::from_millis(100);
const SERIALIZATION_FAILURE: &str = "40001";

/// The tables `sql_balances` and `sql_receipts`.
pub(super) struct Transfers {
    shared: Arc<Shared>,
    journal: Mutex<Journal>,
}

/// A way to keep a transfer from losing a concurrent update.
#[derive(Clone, Copy)]
pub(super) struct Style {
    begin: &'static str,
    /// The query for a balance, if the client computes the new one.
    read: Option<&'static str>,
    check: Check,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Commit,
    /// Another connection first starts a transfer between the same accounts, and waits.
    Contested,
    /// The client closes its connection during the commit.
    Impatient,
    Rollback,
    Disconnect,
}

impl Transfers {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        shared.create_table("sql_balances", "cents bigint not null default 0", ACCOUNTS).await?;
        shared.create_table("sql_receipts", "cents bigint", 0).await?;
        Ok(Self { shared, journal: Mutex::default() })
    }

    pub(super) async fn run(self: Arc<Self>, style: Style, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, DEADLINE, random.random());
        let mut rival = Session::new(&self.shared, DEADLINE, random.random());
        for ending in ENDINGS.into_iter().cycle() {
            if !self.shared.continues_after(6, &mut random).await {
                break;
            }
            let from = random.random_range(0..ACCOUNTS);
            let to = (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
            let transfer = Transfer { from, to, cents: random.random_range(1..1_000_000) };
            let Some(id) = self.open(&mut session, style, transfer).await? else { continue };
            match ending {
                Ending::Rollback => {
                    session.roll_back().await;
                    self.shared.add(ROLLED_BACK);
                }
                Ending::Disconnect => {
                    session.disconnect();
                    self.shared.add(ABANDONED);
                }
                Ending::Impatient => {
                    let _ =
                        self.commit(id, style, impatiently(session.commit(), &mut random)).await;
                }
                Ending::Commit => drop(self.commit(id, style, session.commit()).await),
                Ending::Contested => {
                    let committing = async {
                        sleep(HEAD_START).await;
                        self.commit(id, style, session.commit()).await
                    };
                    join(self.contest(&mut rival, style, transfer), committing).await.0?;
                }
            }
        }
        Ok(())
    }

    /// Runs a transfer up to its commit. Returns the id of its receipt, or `None` if a request failed.
    async fn open(
        &self,
        session: &mut Session<'_>,
        style: Style,
        transfer: Transfer,
    ) -> Result<Option<i64>> {
        let id = self.journal.lock().add(transfer);
        let Err(error) = style.write(session, id, transfer).await else { return Ok(Some(id)) };
        self.shared.note_error(style.check, &error.downcast::<Failure>()?);
        Ok(None)
    }

    async fn commit(
        &self,
        id: i64,
        style: Style,
        request: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        self.journal.lock().begin_commit(id);
        let result = request.await;
        self.journal.lock().end_commit(id, &result);
        match &result {
            Ok(()) => self.shared.add(style.check),
            Err(failure) => self.shared.note_error(style.check, failure),
        }
        if matches!(result, Err(Failure::Unknown(_))) {
            self.shared.add(UNKNOWN);
        }
        result
    }

    /// Repeats a transfer that is still open. A lost update is left to the audit.
    async fn contest(
        &self,
        rival: &mut Session<'_>,
        style: Style,
        transfer: Transfer,
    ) -> Result<()> {
        let id = self.journal.lock().add(transfer);
        let result = match style.write(rival, id, transfer).await {
            Ok(()) => self.commit(id, style, rival.commit()).await,
            Err(error) => Err(error.downcast::<Failure>()?),
        };
        match result {
            Ok(()) => self.shared.add(WAITED),
            Err(failure)
                if style.begin == SERIALIZABLE && failure.has_state(SERIALIZATION_FAILURE) =>
            {
                self.shared.add(CONFLICTS);
            }
            Err(failure) => self.shared.note_error(WAITED, &failure),
        }
        Ok(())
    }

    pub(super) async fn run_audits(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        while self.shared.continues_after(30, &mut random).await {
            self.audit().await?;
        }
        Ok(())
    }

    /// Checks both tables, as of one moment, against the responses.
    pub(super) async fn audit(&self) -> Result<()> {
        let committed = self.journal.lock().committed();
        let snapshot = self.shared.persist(AUDITS, || self.read()).await?;
        self.journal.lock().check(&snapshot, &committed)?;
        self.shared.add(AUDITS);
        Ok(())
    }

    async fn read(&self) -> Result<Snapshot> {
        let query = self.shared.client.sql(AUDIT).deadline(DEADLINE);
        let rows: Vec<Value> = query.rows::<Value>().try_collect().await?;
        let mut snapshot = Snapshot::default();
        for row in &rows {
            let id = integer(row, "id").with_context(|| format!("{row} has no id"))?;
            if let Some(cents) = integer(row, "cents") {
                snapshot.balances.insert(id, cents);
            } else {
                snapshot.receipts.insert(id);
            }
        }
        Ok(snapshot)
    }
}

impl Style {
    /// Sends the statements of a transfer. An error other than a [`Failure`] is a violation.
    async fn write(self, session: &mut Session<'_>, id: i64, transfer: Transfer) -> Result<()> {
        session.begin(self.begin).await?;
        self.add(session, transfer.from, -transfer.cents).await?;
        if id % 4 == 0 {
            session.in_block("savepoint undone", &[]).await?;
            self.add(session, transfer.from, 1).await?;
            session.in_block("rollback to undone", &[]).await?;
        }
        self.add(session, transfer.to, transfer.cents).await?;
        session.in_block("insert into sql_receipts values ($1, $2)", &[id, transfer.cents]).await?;
        Ok(())
    }

    async fn add(self, session: &mut Session<'_>, account: i64, cents: i64) -> Result<()> {
        if let Some(read) = self.read {
            let found = session.in_block(read, &[account]).await?.value();
            let old: i64 =
                found.with_context(|| format!("account {account} is missing"))?.parse()?;
            session.in_block(SET, &[account, old + cents]).await?;
        } else {
            session.in_block(ADD, &[account, cents]).await?;
        }
        Ok(())
    }
}
