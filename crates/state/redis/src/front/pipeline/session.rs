//! The commands that change the state of a connection: its user, database and protocol.

use std::sync::Arc;

use breccia_types::redis::Database;

use super::Pipeline;
use crate::ReplyError;
use crate::connection::client::ReplyMode;
use crate::connection::{self, ConnectionCommand, Next, ReadFrom, access};
use crate::front::read::in_time;
use crate::front::socket::Socket;
use crate::front::{Backend, Endpoint};
use crate::limits::STALENESS_MAX;
use crate::table::{Group, Spec, flags};

impl Pipeline {
    /// Executes a connection command after all earlier writes have completed. The command may
    /// change how later replies are encoded.
    pub(super) async fn connection(&mut self, command: &ConnectionCommand, socket: &mut Socket) {
        self.settle().await;
        self.client.on_command(self.calls.position, self.front.node.clock().now());
        if let ConnectionCommand::Tracking(command) = command {
            let reply = self.control_tracking(command).await;
            return self.reply(reply.as_deref().map_err(Clone::clone));
        }
        let changed = self.change_session(command).await;
        socket.limit_queue(self.is_stranger());
        let encoder = self.replies.place();
        let start = encoder.len();
        // A command that turns replies back on gets a reply itself.
        let begins = match command {
            ConnectionCommand::Reply(ReplyMode::On) => true,
            ConnectionCommand::Reset => self.mode == ReplyMode::Off,
            _ => false,
        };
        let answered = match changed {
            Ok(()) => connection::execute(&self.front, &self.client, command, encoder).await,
            Err(error) => Err(error),
        };
        match answered {
            Ok(Next::GoesOn) => {}
            Ok(Next::Replies(ReplyMode::SkipNext)) if self.mode == ReplyMode::Off => {}
            Ok(Next::Replies(mode)) => self.mode = mode,
            Ok(Next::Ends) => self.ends = true,
            Err(error) => self.replies.error(&error),
        }
        if self.is_muted && !begins {
            self.replies.place().truncate(start);
        }
        self.replies.align_protocols();
    }

    /// Changes the user, the database and the source of reads, if the command does so.
    async fn change_session(&mut self, command: &ConnectionCommand) -> Result<(), ReplyError> {
        let from = self.client.address.ip().to_canonical();
        if let Some(node) = access::sign_in(&*self.front.node, command, from).await? {
            let user = node.user().map(str::to_owned);
            self.client.label(|labels| labels.user = user);
            self.front.node = node;
        }
        match command {
            ConnectionCommand::ReadFrom(from) => self.read_from = *from,
            ConnectionCommand::Select(database) => {
                self.select(self.front.endpoint.resolve(*database)).await?;
                self.join_feed().await;
            }
            ConnectionCommand::Reset => {
                self.read_from = ReadFrom::Leaders;
                self.end_transaction();
                self.stop_tracking();
                (self.subscriber, self.monitoring) = (None, None);
                self.client.label(|labels| labels.subscriptions = [0; 3]);
                self.return_to_database_zero();
            }
            _ => {}
        }
        self.update_reader();
        Ok(())
    }

    /// Selects a database, and creates its table if it has never been used.
    pub(super) async fn select(&mut self, database: Database) -> Result<(), ReplyError> {
        if database != self.database || !self.is_database_open {
            let node = in_time(self.front.databases().select(database)).await?;
            self.use_database(database, node);
            self.is_database_open = true;
        }
        Ok(())
    }

    /// Restores the database of a new connection. That needs no permission.
    fn return_to_database_zero(&mut self) {
        let database = self.front.endpoint.database_zero();
        let node = self.front.databases().peek(database);
        self.use_database(database, node);
        self.is_database_open = self.front.endpoint == Endpoint::Cluster;
    }

    fn use_database(&mut self, database: Database, node: Arc<dyn Backend>) {
        (self.front.node, self.database) = (node, database);
        self.client.label(|labels| labels.database = database);
        self.update_reader();
    }

    pub(super) fn update_reader(&mut self) {
        self.reader = match self.read_from {
            // A replica could return an old value after its invalidation.
            ReadFrom::Replicas if self.tracker.is_none() => {
                self.front.node.reading_stale(STALENESS_MAX)
            }
            _ => Arc::clone(&self.front.node),
        };
    }
}

/// Whether a command needs the table of the selected database. A client can send the other commands
/// before it selects a database on which it has permissions, and while there is no majority.
pub(super) fn uses_database(spec: &Spec) -> bool {
    match spec.group {
        Group::Connection | Group::Cluster | Group::Pubsub => false,
        Group::Server => spec.keys.may_have() || spec.flags.has(flags::KEYSPACE),
        _ => true,
    }
}
