//! The node's part in Redis databases, command lists and messages. Writes are in
//! `requests/strings.rs`.

pub(crate) mod messenger;
pub(crate) mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{MetaReply, MetaWrite};
use breccia_redis::batch::{self, Conditions};
use breccia_redis::codec;
use breccia_redis::messages::Hub;
use breccia_redis::messages::events::KeyspaceEvents;
use breccia_resources::memory::read_within_current;
use breccia_router::Consistency;
use breccia_shard::reduce::CountExpiring;
use breccia_shard::strings;
use breccia_store::Reader;
use breccia_types::redis::{CommandList, Database, Expiring, Libraries};
use breccia_types::reduce::Scope;
use breccia_types::strings::StringReply;
use breccia_types::{
    Level, RequestError, Right, ShardId, Slot, Table, Timestamp, User, UserChange,
};
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::base::meta::unexpected;
use crate::base::outcome::definite;
use crate::handles::RedisHandle;

/// These methods serve the Redis front end, and are not part of the supported API.
#[doc(hidden)]
impl RedisHandle {
    /// Returns the table of a Redis database, and adds it to the catalog when it is first used.
    ///
    /// # Errors
    /// Any error of writing to the meta shard.
    pub fn open_database(
        &self,
        database: Database,
    ) -> BoxFuture<'_, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            // Every connection starts in database 0, so any user may return to it.
            if database != Database::SPREAD {
                self.node.access().key_prefixes(database)?;
            }
            if let Ok(table) = self.node.inner.shared.view.table(database.name()) {
                return Ok(table);
            }
            self.node.refresh().await?;
            let write = MetaWrite::OpenDatabase { number: database.get() };
            match self.node.inner.cluster.meta.change(&write).await.map_err(definite)? {
                MetaReply::Table { table } => Ok(Arc::new(table)),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns the table of a Redis database if this node knows that it has been used.
    #[must_use]
    pub fn known_database(&self, database: Database) -> Option<Arc<Table>> {
        self.node.inner.shared.view.table(database.name()).ok()
    }

    /// Counts the rows of a table that have an expiry time, in one shard or in all. Every row is
    /// visited.
    ///
    /// # Errors
    /// As [`ScansHandle::count_within`](crate::handles::ScansHandle::count_within).
    pub fn count_expiring<'a>(
        &'a self,
        table: &'a Table,
        shard: Option<ShardId>,
        within: Duration,
    ) -> BoxFuture<'a, Result<Expiring, RequestError>> {
        Box::pin(async move {
            let scope = Scope { shard, within, ..Scope::default() };
            let (found, _) =
                self.node.reduce_with(table, &CountExpiring, &scope, &Arc::default()).await?;
            Ok(found.unwrap_or_default())
        })
    }

    /// Returns the databases that have one slot and have ever been used.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    pub fn used_databases(&self) -> BoxFuture<'_, Result<Vec<Database>, RequestError>> {
        Box::pin(async move {
            self.node.refresh().await?;
            let is_used = |database: &Database| self.known_database(*database).is_some();
            Ok(Database::of_both_endpoints().skip(1).filter(is_used).collect())
        })
    }

    /// Runs Redis commands on one state of their shard, and discards their writes.
    ///
    /// # Errors
    /// Any error of reading the shard. The errors of the commands are part of the reply.
    pub fn read_commands(
        &self,
        list: CommandList,
    ) -> BoxFuture<'_, Result<StringReply, RequestError>> {
        Box::pin(async move {
            let (shard, request) = (self.node.shard_of(list.slot), self.encode_commands(&list)?);
            let reading = || self.node.ask(list.slot, strings::SERVICE_ID, request.clone());
            let reply = read_within_current(reading, Bytes::len).await;
            codec::decode_reply(reply.or(Err(RequestError::Busy { shard }))??)
                .map_err(RequestError::internal)
        })
    }

    /// Calls `read` with the current state of a slot's shard and the time, if this node is certain
    /// that it leads the shard. Returns whether `read` succeeded and saw a consistent state. No
    /// permission is checked.
    pub fn read_at_once(
        &self,
        slot: Slot,
        read: &mut dyn FnMut(&dyn Reader, Timestamp) -> bool,
    ) -> bool {
        let is_read = self.node.consistency != Consistency::Strict
            && self.node.inner.requests.local.read_at_once(self.node.shard_of(slot), read);
        if is_read {
            self.node.count_read(slot);
        }
        is_read
    }

    /// Returns the keyspace notifications that are enabled in the cluster.
    #[must_use]
    pub fn keyspace_events(&self) -> KeyspaceEvents {
        let state = self.node.inner.shared.view.present();
        KeyspaceEvents(state.as_ref().map_or(0, |state| state.keyspace_events))
    }

    /// Changes the keyspace notifications of the cluster.
    ///
    /// # Errors
    /// As [`RedisHandle::open_database`], or [`RequestError::NotPermitted`] without the `operate`
    /// permission.
    pub fn set_keyspace_events(
        &self,
        events: KeyspaceEvents,
    ) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            self.node
                .access()
                .change_audited(&MetaWrite::SetKeyspaceEvents { events: events.0 })
                .await?;
            self.node.refresh().await
        })
    }

    /// Returns the Lua libraries that this node knows.
    #[must_use]
    pub fn redis_libraries(&self) -> Arc<Libraries> {
        let state = self.node.inner.shared.view.present();
        state.as_ref().map(|state| Arc::clone(&state.libraries)).unwrap_or_default()
    }

    /// Replaces the Lua libraries with their next version. Returns `false` if another client has
    /// stored that version first.
    ///
    /// # Errors
    /// As [`RedisHandle::open_database`], or [`RequestError::NotPermitted`] without the `manage`
    /// permission on the table `redis`.
    pub fn set_redis_libraries(
        &self,
        libraries: Libraries,
    ) -> BoxFuture<'_, Result<bool, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right_on(Right::Manage, Database::SPREAD.name())?;
            let reply =
                self.node.access().change_audited(&MetaWrite::SetLibraries { libraries }).await?;
            self.node.refresh().await.map(|()| reply == MetaReply::Done)
        })
    }

    /// Returns the subscribers and blocked clients of this node.
    #[must_use]
    pub fn redis_hub(&self) -> Arc<Hub> {
        Arc::clone(&self.node.inner.shared.messenger.hub)
    }

    /// Returns the current record of the caller, or `None` if the caller has not signed in and need
    /// not.
    ///
    /// # Errors
    /// [`RequestError::Unauthenticated`], or [`RequestError::ShardUnavailable`] if the record may be
    /// outdated.
    pub fn caller(&self) -> Result<Option<Arc<User>>, RequestError> {
        self.node.access().check_signed_in()?;
        let Some(name) = self.node.identity().user() else { return Ok(None) };
        let view = &self.node.inner.shared.view;
        let state = view.present();
        let state = state.as_ref().filter(|state| !view.is_outdated(state));
        let user = state.and_then(|state| state.users.get(name).cloned());
        user.map(Some).ok_or_else(|| RequestError::ShardUnavailable {
            shard: ShardId::META,
            reason: "this node cannot keep its permissions up to date; use another node".to_owned(),
        })
    }

    /// Records in the audit log that the caller's ACL rules have rejected an action.
    pub fn record_refusal(&self, action: String) {
        self.node.inner.cluster.audit.refused(self.node.identity().author(), action);
    }

    /// Applies the changes of ACL SETUSER.
    ///
    /// # Errors
    /// As [`AccessHandle::set_user`](crate::handles::AccessHandle::set_user), or
    /// [`RequestError::InvalidArgument`] if some node would not enforce the rules.
    pub async fn set_user(&self, name: &str, changes: Vec<UserChange>) -> Result<(), RequestError> {
        let has_rules = changes.iter().any(|it| matches!(it, UserChange::SetRedisRules { .. }));
        if has_rules && self.level() < Level::SAFE_DEFAULTS {
            let reason =
                "nodes of the previous version would not enforce the rules for channels and \
                          commands; finish the upgrade first"
                    .to_owned();
            return Err(RequestError::InvalidArgument { argument: "user", reason });
        }
        self.node.access().set_user(name, changes).await
    }

    /// Encodes a command list together with the caller's permissions.
    pub(crate) fn encode_commands(&self, list: &CommandList) -> Result<Bytes, RequestError> {
        let prefixes = self.node.access().key_prefixes(list.database)?;
        let user = self.node.identity().user().map(|_| self.caller()).transpose()?.flatten();
        let rules = user.map(|user| user.redis.clone()).unwrap_or_default();
        let conditions = Conditions { events: self.keyspace_events(), prefixes, rules };
        Ok(batch::encode(list, &conditions, self.level()))
    }

    fn level(&self) -> Level {
        let state = self.node.inner.shared.view.present();
        state.as_ref().map_or(Level::PREVIOUS_RELEASE, |state| state.level)
    }
}
