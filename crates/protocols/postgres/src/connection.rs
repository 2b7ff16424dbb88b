//! The state of a connection whose client has signed in, and the loop over its messages.

mod messages;

mod planning;
mod portals;

mod commands;
mod cursors;
mod queries;
mod status;
mod temporary;
mod transactions;
mod writes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_dialect::Catalog;
use breccia_postgres_values::{Context, Error, Result, SqlState, Timestamp};
use breccia_resources::memory::Reservation;
use pgwire::messages::response::{ReadyForQuery, TransactionStatus};
use pgwire::messages::startup::{BackendKeyData, ParameterStatus, SecretKey};
use tokio::time::Instant;

use crate::backend::StatementRecord;
use crate::execution::after_commit;
use crate::front::Shared;
use crate::interrupts::Activity;
use crate::portal::Portal;
use crate::prepared::Statements;
use crate::request::Phase;
use crate::settings::{Settings, Values};
use crate::socket::Socket;
use crate::startup::Client;
use crate::transaction::{Block, Transaction};

pub(crate) struct Connection<'a> {
    shared: &'a Shared,
    socket: &'a mut Socket,
    client: Arc<Client>,
    settings: Settings,
    settings_memory: Reservation,
    /// The settings as the client knows them.
    reported: Option<Arc<Values>>,
    statements: Arc<Statements>,
    /// The open portals by name, except one that is running.
    portals: BTreeMap<String, Box<Portal>>,
    next_portal_number: u64,
    transaction: Option<Transaction>,
    /// The catalog of the current statement.
    catalog: Option<Arc<Catalog>>,
    statement_time: Timestamp,
    /// When the node began to work on the current statement.
    busy_since: Option<Instant>,
}

impl<'a> Connection<'a> {
    pub(crate) fn new(shared: &'a Shared, socket: &'a mut Socket, client: Client) -> Self {
        Self {
            shared,
            settings: client.initial_settings.clone(),
            settings_memory: socket.account().reservation(),
            socket,
            client: Arc::new(client),
            reported: None,
            statements: Arc::default(),
            portals: BTreeMap::new(),
            next_portal_number: 0,
            transaction: None,
            catalog: None,
            statement_time: Timestamp::default(),
            busy_since: None,
        }
    }

    /// Serves requests until the client disconnects or a fatal error occurs.
    pub(crate) async fn run(&mut self, peer: SocketAddr) -> Result<()> {
        self.publish_start(peer);
        let result = self.serve().await.map_err(|error| self.with_commits(error));
        self.roll_back();
        // A worker or a closing socket can keep the client alive a little longer.
        let _ = self.unlock_all().await;
        result
    }

    async fn serve(&mut self) -> Result<()> {
        self.report_settings()?;
        let key = self.client.key;
        self.socket
            .responses
            .push(&BackendKeyData::new(key.process_id, SecretKey::I32(key.secret)))?;
        self.ready().await?;
        let mut skips_to_sync = false;
        let mut reads = self.socket.reads;
        while let Some(frame) = self.socket.receive(Phase::Requests).await? {
            if frame.is_terminate() {
                break;
            }
            if skips_to_sync && !frame.is_sync() {
                continue;
            }
            // A catalog is current only for the messages that had arrived before it was read.
            if std::mem::replace(&mut reads, self.socket.reads) != self.socket.reads {
                self.forget_statement();
            }
            let ends_cycle = frame.ends_cycle();
            let result = self.handle(frame).await;
            self.socket.interrupts.enter(Activity::BetweenStatements, None);
            skips_to_sync = result.is_err() && !ends_cycle;
            if let Err(error) = result {
                self.fail(error)?;
            }
            if ends_cycle {
                self.ready().await?;
            } else if self.socket.is_full() {
                self.socket.flush().await?;
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Starts the timeout of a statement or of one of its messages, within a transaction.
    fn start_work(&mut self) -> Result<()> {
        self.busy_since.get_or_insert_with(Instant::now);
        self.transaction();
        self.socket.interrupts.enter(Activity::Running, self.settings.values().statement_timeout);
        self.socket.interrupts.check()
    }

    fn record_statement(&mut self, error: Option<&Error>) {
        let elapsed = self.busy_since.map_or(Duration::ZERO, |since| since.elapsed());
        self.shared.metrics.on_statement(elapsed);
        let text = || self.redacted_statement();
        self.client.database.record(&StatementRecord { text: &text, elapsed, error });
        self.forget_statement();
    }

    fn forget_statement(&mut self) {
        self.busy_since = None;
        self.catalog = None;
    }

    /// Reports an error and aborts the transaction, or returns the error if it is fatal.
    fn fail(&mut self, error: Error) -> Result<()> {
        self.record_statement(Some(&error));
        let is_fatal = matches!(
            error.state(),
            SqlState::CONNECTION_FAILURE
                | SqlState::ADMIN_SHUTDOWN
                | SqlState::TRANSACTION_TIMEOUT
                | SqlState::INVALID_AUTHORIZATION_SPECIFICATION
                | SqlState::INVALID_PASSWORD
        );
        if is_fatal {
            return Err(error);
        }
        let error = self.with_commits(error);
        self.abort()?;
        self.shared.metrics.on_error();
        self.socket.responses.error("ERROR", &error)
    }

    /// Keeps an error from claiming that the transaction's writes were rolled back.
    fn with_commits(&self, error: Error) -> Error {
        match self.transaction.as_ref().map_or(0, |it| it.committed_writes) {
            0 => error,
            writes => after_commit(&error, writes),
        }
    }

    fn warn(&mut self, warning: &Error) -> Result<()> {
        if self.settings.values().hides_warnings {
            return Ok(());
        }
        self.socket.responses.warning(warning)
    }

    async fn ready(&mut self) -> Result<()> {
        self.forget_statement();
        if let Some(releases) = self.client.database.releases() {
            releases.await;
        }
        self.report_settings()?;
        let status = match self.transaction.as_ref().map(|transaction| transaction.block) {
            None => TransactionStatus::Idle,
            Some(Block::Failed) => TransactionStatus::Error,
            Some(_) => TransactionStatus::Transaction,
        };
        self.publish_idle();
        self.socket.responses.push(&ReadyForQuery::new(status))?;
        self.socket.flush().await?;
        let values = self.settings.values();
        if self.transaction.is_some() {
            self.socket
                .interrupts
                .enter(Activity::IdleInTransaction, values.idle_in_transaction_timeout);
        } else {
            self.socket.interrupts.enter(Activity::Idle, values.idle_timeout);
        }
        Ok(())
    }

    fn report_settings(&mut self) -> Result<()> {
        let values = self.settings.values();
        if self.reported.as_ref().is_some_and(|reported| Arc::ptr_eq(reported, values)) {
            return Ok(());
        }
        for (name, value) in values.reports(self.reported.as_deref()) {
            self.socket.responses.push(&ParameterStatus::new(name.to_owned(), value.to_owned()))?;
        }
        self.reported = Some(Arc::clone(values));
        self.publish_settings();
        Ok(())
    }

    /// Brings the connection in line with settings that a statement may have changed.
    fn apply_settings(&mut self) {
        let values = self.settings.values();
        self.settings_memory.set(2 * values.size_bytes);
        let deadline = &mut self.socket.interrupts.transaction_deadline;
        let timeout = values.transaction_timeout.filter(|_| self.transaction.is_some());
        *deadline = timeout.map(|timeout| deadline.unwrap_or_else(|| Instant::now() + timeout));
    }

    fn context(&mut self) -> Context {
        Context {
            interval_style: self.settings.values().interval_style,
            transaction_time: self.transaction().started_at,
            statement_time: self.statement_time,
            zone: self.settings.values().zone.clone(),
            extra_float_digits: self.settings.values().extra_float_digits,
        }
    }
}
