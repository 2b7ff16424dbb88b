//! Enforces foreign keys.
//!
//! A transaction notes each value that a write adds to a child or takes from a parent as a
//! *suspect*. A suspect is a violation if no parent has the value and some child does. A check
//! locks the parent `for key share`, and a write that takes a value away has excluded that lock
//! before it searches the latest children. One of two such transactions therefore sees the other.

mod actions;
mod children;
mod link;
mod parents;

use std::mem::discriminant;

use breccia_node::{Identity, Node};
use breccia_postgres_dialect::write::SetConstraints;
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::Reaction;
use futures::future::{BoxFuture, FutureExt};

pub(crate) use self::link::Link;
use crate::transaction::{Event, Suspect};
use crate::{Request, Statements, Transaction};

/// The number of values or rows in one request.
const BATCH_ROWS: usize = 1_024;

/// Examines the suspects of a transaction.
struct Checker<'a> {
    /// Has the transaction's tables and every permission, as the owner of a constraint would.
    statements: Statements,
    /// The user's handle, which decides whether an error may show values.
    user: &'a Node,
    transaction: &'a Transaction,
    /// Has no transaction, so that queries ignore its snapshot.
    request: Request<'a>,
}

/// Suspects of one foreign key with the same kind of event.
struct Group {
    link: Link,
    /// What becomes of the children.
    reaction: Reaction,
    suspects: Vec<Suspect>,
}

impl Statements {
    /// Runs the actions of a statement that has ended, and makes or defers its checks.
    pub(crate) async fn settle(
        &self,
        transaction: &Transaction,
        request: Request<'_>,
    ) -> Result<()> {
        if !transaction.has_current_suspects() {
            return Ok(());
        }
        async { self.checker(transaction, request).settle().await }.boxed().await
    }

    /// Frees the memory of suspects in the middle of a statement, if they are many.
    pub(crate) async fn relieve(
        &self,
        transaction: &Transaction,
        request: Request<'_>,
    ) -> Result<()> {
        if !transaction.has_many_suspects() {
            return Ok(());
        }
        async { self.checker(transaction, request).relieve().await }.boxed().await
    }

    /// Makes the deferred checks of some foreign keys, or of all.
    pub(crate) async fn check_deferred(
        &self,
        transaction: &Transaction,
        keys: Option<&[u64]>,
        request: Request<'_>,
    ) -> Result<()> {
        if !transaction.has_deferred_suspects() {
            return Ok(());
        }
        async { self.checker(transaction, request).check_deferred(keys).await }.boxed().await
    }

    pub(crate) async fn set_constraints(
        &self,
        set: &SetConstraints,
        request: Request<'_>,
    ) -> Result<()> {
        let Some(transaction) = request.transaction else {
            let message = "SET CONSTRAINTS can only be used in transaction blocks";
            request.host.notice(Error::new(SqlState::WARNING, message));
            return Ok(());
        };
        transaction.set_mode(set);
        if set.is_deferred {
            return Ok(());
        }
        self.check_deferred(transaction, set.keys.as_deref(), request).await
    }

    fn checker<'a>(&'a self, transaction: &'a Transaction, request: Request<'a>) -> Checker<'a> {
        let mut node = self.node.asked_by(Identity::Internal);
        if let Some(names) = transaction.names() {
            node = node.catalog().with_names(names);
        }
        let statements = Self { sql: self.sql.at(node.clone()), node, overlay: None };
        let request = Request { transaction: None, id: None, pass: None, ..request };
        Checker { statements, user: &self.node, transaction, request }
    }
}

impl Checker<'_> {
    /// Checks come last, because an action may remove the rows that would fail them.
    async fn settle(&self) -> Result<()> {
        let mut checks = Vec::new();
        while self.transaction.has_current_suspects() {
            for group in self.groups(self.transaction.take_current(|_| true)).await? {
                match group.reaction {
                    Reaction::NoAction if self.transaction.defers(&group.link.key) => {
                        self.transaction.defer(group.suspects);
                    }
                    Reaction::NoAction => checks.push(group),
                    Reaction::Restrict => self.verify(&group).await?,
                    _ => self.act(&group).await?,
                }
            }
        }
        for group in &checks {
            self.verify(group).await?;
        }
        self.relieve().await
    }

    async fn check_deferred(&self, keys: Option<&[u64]>) -> Result<()> {
        let is_due = |suspect: &Suspect| keys.is_none_or(|keys| keys.contains(&suspect.key));
        let groups = self.groups(self.transaction.take_deferred(is_due)).await?;
        let mut result = Ok(());
        for group in groups {
            if result.is_ok() {
                result = self.verify(&group).await;
            }
            // After an error, the rollback to a savepoint brings them back.
            self.transaction.clear(group.suspects);
        }
        result
    }

    /// Drops the suspects that are innocent already. A later write that changes this has suspects of
    /// its own.
    fn relieve(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let transaction = self.transaction;
            let is_untried = |suspect: &Suspect| !suspect.is_tried;
            while transaction.has_many_suspects() {
                for mut group in self.groups(transaction.take_current(is_untried)).await? {
                    let is_check =
                        matches!(group.reaction, Reaction::NoAction | Reaction::Restrict);
                    // The statement must find its own table as it was.
                    if is_check || group.link.is_reflexive() {
                        self.mark_open(&mut group).await?;
                        group.suspects.retain(|suspect| suspect.is_tried);
                        transaction.keep_current(group.suspects);
                    } else {
                        self.act(&group).await?;
                    }
                }
                let mut result = Ok(());
                for mut group in self.groups(transaction.take_deferred(is_untried)).await? {
                    if result.is_ok() {
                        result = self.mark_open(&mut group).await;
                    }
                    let (open, cleared) = group.suspects.into_iter().partition(|it| it.is_tried);
                    transaction.defer(open);
                    transaction.clear(cleared);
                }
                result?;
            }
            Ok(())
        })
    }

    /// Sets `is_tried` for the suspects that must be examined again.
    async fn mark_open(&self, group: &mut Group) -> Result<()> {
        let Group { link, suspects, .. } = group;
        for batch in suspects.chunks_mut(BATCH_ROWS) {
            let is_open = match batch.first().map(|it| &it.event) {
                Some(Event::Referenced) => self.lack_parents(link, batch).await?,
                _ => self.have_children(link, batch).await?,
            };
            for (suspect, is_open) in batch.iter_mut().zip(is_open) {
                suspect.is_tried = is_open;
            }
        }
        Ok(())
    }

    /// Fails if a child has one of the values, unless a parent has it too and may stand in.
    async fn verify(&self, group: &Group) -> Result<()> {
        for batch in group.suspects.chunks(BATCH_ROWS) {
            let lacks_parent = if group.reaction == Reaction::Restrict {
                vec![true; batch.len()]
            } else {
                self.lack_parents(&group.link, batch).await?
            };
            let open = batch.iter().zip(lacks_parent).filter(|(_, lacks)| *lacks);
            let open = Vec::from_iter(open.map(|(suspect, _)| suspect));
            if let Some(suspect) = self.find_referenced(&group.link, &open).await? {
                let context = self.request.host.scope().context;
                return Err(group.link.violation(suspect, group.reaction, self.user, context));
            }
        }
        Ok(())
    }

    /// Keeps the order in which the first suspect of each group has appeared. After an error, the
    /// suspects count as cleared, which a rollback undoes.
    async fn groups(&self, suspects: Vec<Suspect>) -> Result<Vec<Group>> {
        let kind = |suspect: &Suspect| (suspect.key, discriminant(&suspect.event));
        let mut lists: Vec<Vec<Suspect>> = Vec::new();
        for suspect in suspects {
            match lists.iter_mut().find(|list| list.first().map(kind) == Some(kind(&suspect))) {
                Some(list) => list.push(suspect),
                None => lists.push(vec![suspect]),
            }
        }
        let mut links = Vec::new();
        for first in lists.iter().filter_map(|list| list.first()) {
            match Link::find(&self.statements.node, first.key, first.table, self.request).await {
                Ok(link) => links.push(link),
                Err(error) => {
                    self.transaction.clear(lists.into_iter().flatten().collect());
                    return Err(error);
                }
            }
        }
        let group = |(suspects, link): (Vec<Suspect>, Option<Link>)| {
            let link = link?;
            let reaction = match suspects.first()?.event {
                Event::Referenced => Reaction::NoAction,
                Event::Deleted => link.key.on_delete,
                Event::Changed(_) => link.key.on_update,
            };
            Some(Group { link, reaction, suspects })
        };
        Ok(lists.into_iter().zip(links).filter_map(group).collect())
    }
}
