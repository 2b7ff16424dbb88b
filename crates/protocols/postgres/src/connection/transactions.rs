//! Starts and ends transactions. Each one ends in `commit` or `roll_back`.

use std::sync::Arc;

use breccia_postgres_dialect::statement::{Command, TransactionCommand};
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_types::lock::LockCall;
use tokio::time::Instant;

use super::Connection;
use crate::portal::PortalState;
use crate::transaction::{Block, Checkpoint, Savepoint, Transaction, late_isolation};

impl Connection<'_> {
    /// Returns the current transaction, and starts one if there is none.
    pub(super) fn transaction(&mut self) -> &mut Transaction {
        self.transaction.get_or_insert_with(|| {
            let timeout = self.settings.values().transaction_timeout;
            self.socket.interrupts.transaction_deadline =
                timeout.map(|timeout| Instant::now() + timeout);
            let start = Checkpoint {
                settings: self.settings.clone(),
                portal_number: self.next_portal_number,
                mark: 0,
                lock_mark: 0,
            };
            Transaction::new(self.statement_time, start)
        })
    }

    pub(super) fn enter_implicit_block(&mut self) {
        let transaction = self.transaction();
        if transaction.block == Block::Single {
            transaction.block = Block::Implicit;
        }
    }

    /// Returns the transaction's isolation level, which can no longer change.
    pub(super) fn fix_isolation(&mut self) -> Result<Isolation> {
        self.check_isolation()?;
        let isolation = self.settings.values().isolation();
        Ok(*self.transaction().isolation.insert(isolation))
    }

    pub(super) fn check_isolation(&mut self) -> Result<()> {
        let isolation = self.settings.values().isolation();
        if self.transaction().isolation.is_none_or(|fixed| fixed == isolation) {
            return Ok(());
        }
        Err(late_isolation())
    }

    pub(super) fn check_writable(&self, verb: &str) -> Result<()> {
        if !self.settings.values().is_read_only() {
            return Ok(());
        }
        let message = format!("cannot execute {verb} in a read-only transaction");
        Err(Error::new(SqlState::READ_ONLY_SQL_TRANSACTION, message))
    }

    pub(super) fn open_buffer(&mut self, isolation: Isolation) {
        if !std::mem::replace(&mut self.transaction().is_buffered, true) {
            self.client.database.begin(isolation, self.socket.account());
        }
    }

    /// Runs `set transaction snapshot`.
    pub(super) async fn set_snapshot(&mut self, identifier: &str) -> Result<()> {
        if self.transaction().block == Block::Single {
            self.warn(&outside_block("SET TRANSACTION"))?;
        }
        if self.transaction().isolation.is_some() {
            let message = "SET TRANSACTION SNAPSHOT must be called before any query or savepoint";
            return Err(Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message));
        }
        let isolation = self.fix_isolation()?;
        if !isolation.has_snapshot() {
            return Err(Error::unsupported("importing a snapshot at READ COMMITTED")
                .with_hint("Run BEGIN ISOLATION LEVEL REPEATABLE READ first."));
        }
        self.catalog().await?;
        self.open_buffer(isolation);
        self.socket.wait(self.client.database.import_snapshot(identifier)).await
    }

    /// Fails if the transaction has failed, unless `command` ends that state.
    pub(super) fn check_not_failed(&self, command: Option<&Command>) -> Result<()> {
        use TransactionCommand::{End, RollBackTo};
        if self.transaction.as_ref().is_none_or(|transaction| transaction.block != Block::Failed)
            || matches!(command, Some(Command::Transaction(End { .. } | RollBackTo(_))))
        {
            return Ok(());
        }
        Err(Error::new(
            SqlState::IN_FAILED_SQL_TRANSACTION,
            "current transaction is aborted, commands ignored until end of transaction block",
        ))
    }

    /// Runs a command, and returns its tag.
    pub(super) async fn control_transaction(
        &mut self,
        command: &TransactionCommand,
    ) -> Result<&'static str> {
        let commits = matches!(command, TransactionCommand::End { commits: true, .. });
        if !commits && self.transaction().committed_writes > 0 {
            return Err(Error::unsupported(
                "a transaction block or a rollback that includes non-atomic writes",
            ));
        }
        match command {
            TransactionCommand::Begin { modes, tag } => {
                if self.transaction().is_explicit() {
                    self.warn(&Error::new(
                        SqlState::ACTIVE_SQL_TRANSACTION,
                        "there is already a transaction in progress",
                    ))?;
                }
                self.set(modes, false)?;
                self.transaction().block = Block::Explicit;
                Ok(tag)
            }
            TransactionCommand::End { commits, chains } => self.end_block(*commits, *chains).await,
            TransactionCommand::Savepoint(name) => {
                let bytes =
                    2 * (size_of::<Savepoint>() + self.settings.values().size_bytes) + name.len();
                let memory = self.socket.reserve(bytes).await?;
                let checkpoint = Checkpoint {
                    settings: self.settings.clone(),
                    portal_number: self.next_portal_number,
                    mark: self.client.database.mark(),
                    lock_mark: self.client.database.lock_mark(),
                };
                self.fix_isolation()?;
                self.explicit_block("SAVEPOINT")?.save(Savepoint {
                    name: name.clone(),
                    checkpoint,
                    _memory: memory,
                });
                Ok("SAVEPOINT")
            }
            TransactionCommand::Release(name) => {
                let was_writable = self.explicit_block("RELEASE SAVEPOINT")?.release(name)?;
                let mark = self.transaction().latest().mark;
                self.client.database.release_savepoints(mark);
                // Unlike other settings, `read only` ends with its savepoint.
                if was_writable && self.settings.values().is_read_only() {
                    self.settings.set("transaction_read_only", Some("off"), true)?;
                }
                Ok("RELEASE")
            }
            TransactionCommand::RollBackTo(name) => {
                let checkpoint =
                    self.explicit_block("ROLLBACK TO SAVEPOINT")?.roll_back_to(name)?;
                self.client.database.roll_back_to(checkpoint.mark)?;
                self.restore(checkpoint);
                Ok("ROLLBACK")
            }
        }
    }

    fn explicit_block(&mut self, statement: &str) -> Result<&mut Transaction> {
        self.transaction
            .as_mut()
            .filter(|transaction| transaction.is_explicit())
            .ok_or_else(|| outside_block(statement))
    }

    async fn end_block(&mut self, commits: bool, chains: bool) -> Result<&'static str> {
        if chains {
            self.explicit_block("AND CHAIN")?;
        } else if !self.transaction().is_explicit() {
            self.warn(&Error::new(
                SqlState::NO_ACTIVE_SQL_TRANSACTION,
                "there is no transaction in progress",
            ))?;
        }
        let previous = Arc::clone(self.settings.values());
        let tag = if commits && self.transaction().block != Block::Failed {
            self.commit().await?;
            "COMMIT"
        } else {
            self.roll_back();
            "ROLLBACK"
        };
        if chains {
            self.transaction().block = Block::Explicit;
            self.settings.inherit_modes(&previous)?;
        }
        Ok(tag)
    }

    /// Commits the transaction unless `begin` has started it.
    pub(super) async fn commit_implicit(&mut self) -> Result<()> {
        if self.transaction.as_ref().is_some_and(|transaction| !transaction.is_explicit()) {
            self.commit().await?;
        }
        Ok(())
    }

    /// Undoes the work since the latest savepoint, after an error.
    pub(super) fn abort(&mut self) -> Result<()> {
        let Some(transaction) =
            self.transaction.as_mut().filter(|transaction| transaction.is_explicit())
        else {
            self.roll_back();
            return Ok(());
        };
        transaction.block = Block::Failed;
        let checkpoint = transaction.latest();
        self.client.database.release_locks(checkpoint.lock_mark);
        self.client.database.release_rows(checkpoint.mark);
        let previous = std::mem::replace(&mut self.settings, checkpoint.settings.clone());
        // The queries stop now, but the names of their portals exist until the rollback.
        for portal in
            self.portals.values_mut().filter(|portal| portal.number >= checkpoint.portal_number)
        {
            portal.state = PortalState::Spent;
        }
        // `rollback and chain` must not lower the isolation level.
        if previous.values().isolation().has_snapshot() {
            self.settings.inherit_modes(previous.values())?;
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let transaction = self.transaction();
        if transaction.is_buffered || transaction.committed_writes > 0 {
            // An error now ends the transaction, instead of leaving a failed block.
            transaction.block = Block::Implicit;
            if !self.settings.commit_actions().is_empty() {
                Box::pin(self.run_commit_actions()).await?;
            }
        }
        if self.transaction().is_buffered {
            Box::pin(self.commit_buffer()).await?;
        }
        self.finish();
        Ok(())
    }

    /// Ends a transaction that has nothing left to commit.
    pub(super) fn finish(&mut self) {
        self.transaction = None;
        self.client.database.release_locks(0);
        self.settings.commit();
        self.portals.retain(|_, portal| {
            portal.is_holdable() && matches!(portal.state, PortalState::Open(_))
        });
        self.apply_settings();
    }

    pub(super) fn roll_back(&mut self) {
        let Some(transaction) = self.transaction.take() else { return };
        self.restore(transaction.start);
        if transaction.is_buffered {
            self.client.database.roll_back();
        }
    }

    /// Releases the advisory locks that were taken for the connection.
    pub(super) async fn unlock_all(&mut self) -> Result<()> {
        let unlocking =
            self.client.database.lock(self.client.key.process_id, LockCall::UnlockAll, None);
        unlocking.await.map(drop)
    }

    fn restore(&mut self, checkpoint: Checkpoint) {
        self.client.database.release_locks(checkpoint.lock_mark);
        self.settings = checkpoint.settings;
        self.portals.retain(|_, portal| portal.number < checkpoint.portal_number);
        self.apply_settings();
    }
}

pub(super) fn outside_block(statement: &str) -> Error {
    Error::new(
        SqlState::NO_ACTIVE_SQL_TRANSACTION,
        format!("{statement} can only be used in transaction blocks"),
    )
}
