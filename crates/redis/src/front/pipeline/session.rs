//! The commands that change the state of a connection: its user, database and protocol.

use std::sync::Arc;

use breccia_types::redis::Database;

use super::Pipeline;
use crate::ReplyError;
use crate::connection::client::ReplyMode;
use crate::connection::{self, ConnectionCommand, Next, ReadFrom, access};
use crate::front::read::in_time;
use crate::front::socket::Socket;
use crate::limits::STALENESS_MAX;

impl Pipeline {
    /// Executes a connection command after all earlier writes have completed. The command may
    /// change how later replies are encoded.
    pub(super) async fn connection(&mut self, command: &ConnectionCommand, socket: &mut Socket) {
        self.settle().await;
        self.client.on_command(self.calls.position, self.front.node.clock().now());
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
            ConnectionCommand::Select(database) => self.select(*database).await?,
            ConnectionCommand::Reset => {
                self.read_from = ReadFrom::Leaders;
                self.end_transaction();
                self.subscriber = None;
                self.client.label(|labels| labels.subscriptions = [0; 3]);
                self.select(Database::SPREAD).await?;
            }
            _ => {}
        }
        self.reader = match self.read_from {
            ReadFrom::Leaders => Arc::clone(&self.front.node),
            ReadFrom::Replicas => self.front.node.reading_stale(STALENESS_MAX),
        };
        Ok(())
    }

    async fn select(&mut self, database: Database) -> Result<(), ReplyError> {
        if database != self.database {
            let node = in_time(self.front.databases()?.select(database)).await?;
            (self.front.node, self.database) = (node, database);
            self.client.label(|labels| labels.database = database);
        }
        Ok(())
    }
}
