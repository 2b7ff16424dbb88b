//! Publishes what a connection is doing, for `pg_stat_activity`.

use std::net::SocketAddr;

use breccia_postgres_dialect::syntax::without_values;
use breccia_postgres_values::Timestamp;
use breccia_types::connection::{self, ConnectionState};

use super::Connection;
use crate::transaction::Block;

/// The length at which a statement's text is cut, as by PostgreSQL's `track_activity_query_size`.
const STATEMENT_BYTES_MAX: usize = 1_023;
/// The length at which `application_name` is cut.
const NAME_BYTES_MAX: usize = 63;

impl Connection<'_> {
    pub(super) fn publish_start(&self, client: SocketAddr) {
        let now = since_1970(Timestamp::now());
        *self.socket.interrupts.cancels.status() = Some(connection::Connection {
            process_id: self.client.key.process_id,
            user: self.client.database.user().to_owned(),
            is_authenticated: self.client.database.is_authenticated(),
            database: self.client.database_name.to_string(),
            application: String::new(),
            client,
            started_at: now,
            state: ConnectionState::Idle,
            state_changed_at: now,
            transaction_started_at: None,
            statement_started_at: None,
            statement: Some(String::new()),
        });
    }

    pub(super) fn publish_settings(&self) {
        let name = self.settings.show("application_name").unwrap_or_default();
        self.publish(|status| status.application = cut(&name, NAME_BYTES_MAX).to_owned());
    }

    pub(super) fn publish_statement(&self, text: &str) {
        self.publish(|status| {
            status.state = ConnectionState::Active;
            status.state_changed_at = since_1970(self.statement_time);
            status.statement_started_at = Some(status.state_changed_at);
            cut(text, STATEMENT_BYTES_MAX).clone_into(status.statement.get_or_insert_default());
        });
    }

    pub(super) fn publish_idle(&self) {
        self.publish(|status| {
            status.state_changed_at = since_1970(Timestamp::now());
            status.state = match self.transaction.as_ref().map(|it| it.block) {
                None => ConnectionState::Idle,
                Some(Block::Failed) => ConnectionState::InFailedTransaction,
                Some(_) => ConnectionState::InTransaction,
            };
        });
    }

    pub(super) fn redacted_statement(&self) -> String {
        let status = self.socket.interrupts.cancels.status();
        status
            .as_ref()
            .and_then(|it| it.statement.as_deref())
            .map(without_values)
            .unwrap_or_default()
    }

    fn publish(&self, change: impl FnOnce(&mut connection::Connection)) {
        if let Some(status) = self.socket.interrupts.cancels.status().as_mut() {
            let started_at = self.transaction.as_ref().map(|it| it.started_at);
            status.transaction_started_at = started_at.map(since_1970);
            change(status);
        }
    }
}

fn cut(text: &str, bytes_max: usize) -> &str {
    text.split_at(text.floor_char_boundary(bytes_max)).0
}

fn since_1970(at: Timestamp) -> breccia_types::Timestamp {
    breccia_types::Timestamp::from_micros(at.to_unix().unwrap_or_default())
}
