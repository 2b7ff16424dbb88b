//! Adds children to parents that others delete at the same time, and checks that no orphan exists.
//!
//! No id of a parent is inserted twice, so an orphan stays one until an audit finds it.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Result, ensure};
use futures::TryStreamExt;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::Value;

use super::session::{Failure, Interface, SERIALIZABLE, Session, impatiently};
use super::shared::{Check, DEADLINE, Shared};

const CHILDREN: Check = "children with a parent";
const ORPHANS: Check = "rejected orphans";
const DELETIONS: Check = "deletions of parents";
const AUDITS: Check = "audits of foreign keys";
pub(super) const RECURRING: [Check; 3] = [CHILDREN, DELETIONS, AUDITS];
pub(super) const OCCASIONAL: [Check; 1] = [ORPHANS];

/// The number of clients that add children.
pub(super) const WRITERS: usize = 2;
/// The number of the latest parents among which clients choose.
const WINDOW: i64 = 4;
const FOREIGN_KEY_VIOLATION: &str = "23503";
const BEGINS: [&str; 3] = ["begin", "begin isolation level repeatable read", SERIALIZABLE];
const INSERTS: [&str; 2] =
    ["insert into sql_owned values ($1, $2)", "insert into sql_kept values ($1, $2)"];
const FIND_ORPHANS: &str = "select * from (table sql_owned union all table sql_kept) child \
    where parent is not null and not exists (select from sql_parents where id = child.parent)";

/// The table `sql_parents`, whose deletions cascade to `sql_owned`, and are checked against
/// `sql_kept` at the commit.
pub(super) struct Families {
    shared: Arc<Shared>,
    last_parent: AtomicI64,
    last_child: AtomicI64,
}

impl Families {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        shared.create_table("sql_parents", "n bigint", 1).await?;
        let column = "parent bigint references sql_parents";
        shared.create_table("sql_owned", &format!("{column} on delete cascade"), 1).await?;
        shared.create_table("sql_kept", &format!("{column} initially deferred"), 1).await?;
        Ok(Self { shared, last_parent: AtomicI64::new(0), last_child: AtomicI64::new(0) })
    }

    pub(super) async fn run_parents(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, DEADLINE, random.random());
        while self.shared.continues_after(4, &mut random).await {
            match self.replace_parent(&mut session, &mut random).await {
                Ok(()) => self.shared.add(DELETIONS),
                Err(failure) => self.shared.note_error(DELETIONS, &failure),
            }
        }
        Ok(())
    }

    async fn replace_parent(
        &self,
        session: &mut Session<'_>,
        random: &mut StdRng,
    ) -> Result<(), Failure> {
        let id = self.last_parent.fetch_add(1, SeqCst) + 1;
        session.postgres("insert into sql_parents values ($1)", &[id]).await?;
        let delete = "delete from sql_parents where id = $1";
        let old = self.recent_parent(random);
        if random.random() {
            return session.execute(Interface::random(random), delete, &[old]).await.map(drop);
        }
        let release = "delete from sql_kept where parent = $1";
        transact(session, &[delete, release], &[old], random).await
    }

    pub(super) async fn run_children(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, DEADLINE, random.random());
        while self.shared.continues_after(4, &mut random).await {
            let values =
                [self.last_child.fetch_add(1, SeqCst) + 1, self.recent_parent(&mut random)];
            let [owned, kept] = INSERTS;
            let insert = if random.random() { owned } else { kept };
            let result = if random.random() {
                session.execute(Interface::random(&mut random), insert, &values).await.map(drop)
            } else {
                transact(&mut session, &[insert], &values, &mut random).await
            };
            match result {
                Ok(()) => self.shared.add(CHILDREN),
                Err(Failure::Rejected { state, .. }) if state == FOREIGN_KEY_VIOLATION => {
                    self.shared.add(ORPHANS);
                }
                Err(failure) => self.shared.note_error(CHILDREN, &failure),
            }
        }
        Ok(())
    }

    pub(super) async fn run_audits(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        while self.shared.continues_after(20, &mut random).await {
            self.audit().await?;
        }
        Ok(())
    }

    pub(super) async fn audit(&self) -> Result<()> {
        let read = || async {
            let query = self.shared.client.sql(FIND_ORPHANS).deadline(DEADLINE);
            Ok(query.rows::<Value>().try_collect::<Vec<_>>().await?)
        };
        let orphans = self.shared.persist(AUDITS, read).await?;
        ensure!(orphans.is_empty(), "these rows have no parent in sql_parents: {orphans:?}");
        self.shared.add(AUDITS);
        Ok(())
    }

    fn recent_parent(&self, random: &mut StdRng) -> i64 {
        self.last_parent.load(SeqCst) - random.random_range(0..WINDOW)
    }
}

/// Runs statements in one transaction at a random level, and sometimes abandons its commit.
async fn transact(
    session: &mut Session<'_>,
    statements: &[&str],
    parameters: &[i64],
    random: &mut StdRng,
) -> Result<(), Failure> {
    session.begin(BEGINS.choose(random).unwrap_or(&SERIALIZABLE)).await?;
    for sql in statements {
        session.in_block(sql, parameters).await?;
    }
    if random.random_ratio(1, 8) {
        impatiently(session.commit(), random).await
    } else {
        session.commit().await
    }
}
