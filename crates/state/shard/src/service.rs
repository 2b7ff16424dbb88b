//! The [`Service`] trait, and the set of services on a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_store::{Reader, StoreError, Transaction};
use breccia_types::{Command, RequestError, ServiceId, Timestamp};
use bytes::Bytes;
use thiserror::Error;

use breccia_types::wire::DecodeError;

use crate::commit::CommitCounts;
pub use crate::dropped::DroppedTables;
use crate::executor::Executor;
use crate::transactions::{self, Claim, Request};
use crate::typed::Enforcer;
use crate::upgrade;

/// A set of methods that run next to the data.
pub trait Service: Send + Sync + 'static {
    /// The id that identifies this service in log entries. It must never change.
    fn id(&self) -> ServiceId;

    /// Whether the service's data survives a split. Each of the two new shards keeps the rows that
    /// their table's partition rule assigns to it, and both keep everything else. No shard is split
    /// while a service returns `false`, which is the default for ids from 1,000.
    fn supports_splits(&self) -> bool {
        self.id().get() < 1_000
    }

    /// Checks that the service accepts requests on this node, without blocking. The node's
    /// readiness checks fail while this check does.
    ///
    /// # Errors
    /// The reason, which health checks show to clients without credentials.
    fn check_ready(&self) -> Result<(), &'static str> {
        Ok(())
    }

    /// Applies one write command and returns its reply, both in this service's encoding.
    ///
    /// The method must be deterministic: its writes and its reply may depend only on the command
    /// and on the transaction, including the transaction's timestamp.
    ///
    /// # Errors
    /// [`WriteError::Malformed`] and [`WriteError::Missing`] must be returned before anything is
    /// written. [`WriteError::Store`] stops the shard.
    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError>;

    /// Like [`Service::write`], with the commit counts of the shard's lanes, for a service that
    /// uses them.
    ///
    /// # Errors
    /// See [`Service::write`].
    fn write_counted(
        &self,
        context: &mut ServiceContext<'_, '_>,
        _commits: &mut CommitCounts,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        self.write(context, command)
    }

    /// Like [`Service::write_counted`], for a service that writes to typed tables. By default, a
    /// service bypasses schemas.
    #[doc(hidden)]
    fn write_checked(
        &self,
        context: &mut ServiceContext<'_, '_>,
        commits: &mut CommitCounts,
        _typed: &mut Enforcer,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        self.write_counted(context, commits, command)
    }

    /// Whether this version of the service can decode a write command. A command that it cannot
    /// decode may come from a newer version. Such a command is kept out of the log, and a replica
    /// that finds one in the log stops, because other replicas may apply it.
    fn knows(&self, _command: &Bytes) -> bool {
        true
    }

    /// Whether a write command may run when the disk is full, because it only removes rows or
    /// writes very little. A command that cannot be decoded is assumed to need space.
    fn frees_space(&self, _command: &Bytes) -> bool {
        false
    }

    /// The rows that a write command reads or writes. The command waits while a transaction has
    /// locked any of them. By default, a service bypasses locks.
    #[doc(hidden)]
    fn claims(&self, _command: &Bytes) -> Vec<Claim> {
        Vec::new()
    }

    /// The part of a write command that distinguishes it from another command with the same request
    /// id. A retry may differ in the other parts, which reflect what the forwarding node knew at
    /// the time.
    fn identity(&self, command: &Bytes) -> Bytes {
        command.clone()
    }

    /// Serves a read from a single state of a shard. The request and the response use this
    /// service's encoding, and `now` determines which rows have expired. A service without reads
    /// need not implement this method.
    ///
    /// # Errors
    /// [`ReadError`].
    fn read(
        &self,
        _shard: &dyn Reader,
        _now: Timestamp,
        _request: Bytes,
    ) -> Result<Bytes, ReadError> {
        Err(ReadError::NotOffered { service: self.id() })
    }

    /// The rows whose locks a linearizable read waits for. By default, a read ignores locks.
    #[doc(hidden)]
    fn read_claims(&self, _request: &Bytes) -> Vec<Claim> {
        Vec::new()
    }

    /// The executor of a read that must not run on the node's shared threads.
    #[doc(hidden)]
    fn executor(&self, _request: &Bytes) -> Option<Executor> {
        None
    }

    /// Like [`Service::read`], for a service that rejects reads of dropped tables.
    ///
    /// # Errors
    /// See [`Service::read`].
    fn read_undropped(
        &self,
        shard: &dyn Reader,
        _dropped: DroppedTables,
        now: Timestamp,
        request: Bytes,
    ) -> Result<Bytes, ReadError> {
        self.read(shard, now, request)
    }
}

/// The state that is available to a write command.
pub struct ServiceContext<'c, 't> {
    /// The shard as this command sees it.
    pub transaction: &'c mut Transaction<'t>,
    /// The dropped tables, for which this shard no longer accepts rows.
    pub dropped: &'c mut DroppedTables,
    /// The fuel that the commands of this entry have used so far. A command that runs a long
    /// computation adds its own usage, which must be the same on every replica.
    pub fuel_used: &'c mut u64,
}

/// Why a write command was not applied.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The command cannot be decoded.
    #[error("cannot decode the command: {reason}")]
    Malformed {
        /// The decoding error.
        reason: String,
    },
    /// The shard is missing a prerequisite that another command must write first.
    #[error("a prerequisite of the command is missing from the shard")]
    Missing,
    /// The command had no effect, and the same request may succeed under other circumstances, so
    /// its request id is not consumed.
    #[error("the command had no effect")]
    Undone {
        /// The reply, which states the reason.
        reply: Bytes,
    },
    /// The shard cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<DecodeError> for WriteError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed { reason: error.to_string() }
    }
}

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The service does not support reads.
    #[error("{service} does not support reads")]
    NotOffered {
        /// The service.
        service: ServiceId,
    },
    /// The request cannot be decoded.
    #[error("cannot decode the request")]
    Malformed(#[from] DecodeError),
    /// The request was rejected with an error for the caller.
    #[error(transparent)]
    Refused(RequestError),
    /// The shard cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The services of a node, by id.
#[derive(Clone, Default)]
pub struct Services(Arc<BTreeMap<ServiceId, Arc<dyn Service>>>);

impl Services {
    /// Creates a set of services. If two have the same id, the later one wins.
    #[must_use]
    pub fn new(services: impl IntoIterator<Item = Arc<dyn Service>>) -> Self {
        Self(Arc::new(services.into_iter().map(|service| (service.id(), service)).collect()))
    }

    /// Adds more services. If two have the same id, the later one wins.
    #[must_use]
    pub fn with(self, more: impl IntoIterator<Item = Arc<dyn Service>>) -> Self {
        let mut services = self.0.as_ref().clone();
        services.extend(more.into_iter().map(|service| (service.id(), service)));
        Self(Arc::new(services))
    }

    /// Whether this build can decode a write command.
    #[must_use]
    pub fn know(&self, command: &Command) -> bool {
        match command.service {
            upgrade::SERVICE_ID => upgrade::decode(&command.payload).is_ok(),
            transactions::SERVICE_ID => Request::decode(command.payload.clone()).is_ok(),
            service => self.get(service).is_some_and(|service| service.knows(&command.payload)),
        }
    }

    /// Whether a write command may run when the disk is full.
    #[must_use]
    pub fn frees_space(&self, command: &Command) -> bool {
        if command.service == transactions::SERVICE_ID {
            return Request::decode(command.payload.clone()).is_ok_and(|it| it.frees_space());
        }
        self.get(command.service).is_some_and(|service| service.frees_space(&command.payload))
    }

    /// The rows that a write command needs.
    #[doc(hidden)]
    #[must_use]
    pub fn claims(&self, command: &Command) -> Vec<Claim> {
        if command.service == transactions::SERVICE_ID {
            let request = Request::decode(command.payload.clone());
            return request.map(|request| request.claims().collect()).unwrap_or_default();
        }
        self.get(command.service).map(|it| it.claims(&command.payload)).unwrap_or_default()
    }

    /// The part of a command that distinguishes it from another with the same request id.
    pub(crate) fn identity(&self, command: &Command) -> Bytes {
        let service = self.get(command.service);
        service.map_or_else(|| command.payload.clone(), |found| found.identity(&command.payload))
    }

    /// A service whose data would not survive a split, if there is one.
    #[must_use]
    pub fn preventing_splits(&self) -> Option<ServiceId> {
        self.0.values().find(|service| !service.supports_splits()).map(|service| service.id())
    }

    /// Checks that every service accepts requests on this node.
    ///
    /// # Errors
    /// The reason of the first service that does not.
    pub fn check_ready(&self) -> Result<(), &'static str> {
        self.0.values().try_for_each(|service| service.check_ready())
    }

    /// The service with this id.
    #[must_use]
    pub fn get(&self, id: ServiceId) -> Option<&dyn Service> {
        self.0.get(&id).map(AsRef::as_ref)
    }
}
