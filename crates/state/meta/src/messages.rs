//! The commands and replies of the meta service.

use breccia_types::index::IndexError;
use breccia_types::{
    AccessMode, Authorities, Column, Function, FunctionKind, FunctionLimits, Member, MemberStatus,
    ModuleDigest, NodeId, Partition, Table, TableId, TableOptions, UserChange,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backups::BackupChange;
use super::maintenance::MaintenanceScope;
use super::rules::RulesChange;
use super::{DisabledMethod, Settings, StoredSchema, base64_text};

/// A change to the cluster's state. Commands and replies are encoded as a version byte and JSON,
/// because they are rare and the table descriptions in them are JSON everywhere else.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum MetaWrite {
    /// Adds a node, or updates its incarnation and addresses.
    Register {
        /// The node.
        member: Member,
    },
    /// Removes a node that no longer has any replica.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Sets the status of a node.
    Mark {
        /// The node.
        node: NodeId,
        /// The new status.
        status: MemberStatus,
    },
    /// Replaces the settings.
    Configure {
        /// The settings.
        settings: Settings,
    },
    /// Replaces a placement with one that was derived from it.
    Place {
        /// The placement to replace.
        of: PlacementOf,
        /// The epoch of the placement from which the new one was derived.
        from_epoch: u64,
        /// The placement, encoded.
        placement: Vec<u8>,
    },
    /// Creates a table.
    CreateTable {
        /// Its name.
        name: String,
        /// Its options.
        options: TableOptions,
    },
    /// Creates a table that only the functions of one service may write.
    CreateServiceTable {
        /// Its name.
        name: String,
        /// Its options.
        options: TableOptions,
        /// The service.
        service: String,
    },
    /// Replaces the description of a table's columns.
    DescribeColumns {
        /// The table's name.
        name: String,
        /// The columns.
        columns: Vec<Column>,
        /// The template by which keys were built from the columns.
        key_template: Option<String>,
    },
    /// Hides a table from clients, and ends its grants. Its rows are removed afterwards.
    BeginDrop {
        /// The table's name.
        name: String,
    },
    /// Like [`MetaWrite::BeginDrop`], but the grants stay for the next table with this name.
    BeginDropKeepingGrants {
        /// The table's name.
        name: String,
    },
    /// Deploys a function, as a new version if a function with this name exists.
    DeployFunction {
        /// Its name.
        name: String,
        /// The kind of function.
        kind: FunctionKind,
        /// The digest that identifies the module.
        digest: ModuleDigest,
        /// The resource limits of a call.
        limits: FunctionLimits,
        /// The module.
        #[serde(with = "base64_text")]
        module: Bytes,
    },
    /// Removes a function.
    RemoveFunction {
        /// Its name.
        name: String,
    },
    /// Adds a user.
    CreateUser {
        /// The user's name.
        name: String,
    },
    /// Removes a user.
    RemoveUser {
        /// The user's name.
        name: String,
    },
    /// Changes a user's permissions or credentials.
    ChangeUser {
        /// The user's name.
        name: String,
        /// The change.
        change: UserChange,
    },
    /// Applies several changes to a user atomically, creating the user first if necessary.
    SetUser {
        /// The user's name.
        name: String,
        /// The changes, in their order.
        changes: Vec<UserChange>,
    },
    /// Sets whether users must sign in.
    SetAccess {
        /// The new access mode.
        mode: AccessMode,
    },
    /// Replaces the CAs that authenticate nodes, if they have not changed in the meantime.
    SetAuthorities {
        /// The expected current CAs.
        from: Option<Authorities>,
        /// The new CAs.
        to: Authorities,
    },
    /// Removes the record of a dropped table, once no shard has any of its rows.
    FinishDrop {
        /// The table.
        table: TableId,
    },
    /// Bans nodes that are permanently lost, and skips the table and replica ids that they may have
    /// assigned. Has no effect if all of them are banned already.
    Ban {
        /// The lost nodes.
        members: Vec<Member>,
    },
    /// Changes the record of the cluster's backups.
    Backup {
        /// The change.
        change: BackupChange,
    },
    /// Stores the schema of a service, if its revision follows the stored one.
    RecordSchema {
        /// The schema.
        schema: StoredSchema,
    },
    /// Adds the table of a Redis database to the catalog, unless it is there.
    OpenDatabase {
        /// The number of the database.
        number: u8,
    },
    /// Records the weight with which a node was started.
    SetWeight {
        /// The node.
        node: NodeId,
        /// The node's relative capacity.
        weight: u32,
    },
    /// Keeps leaders off a node, or allows them again.
    StepDown {
        /// The node.
        node: NodeId,
        /// Whether the node may lead again.
        undo: bool,
    },
    /// Begins, changes or ends a maintenance period.
    SetMaintenance {
        /// The node or the zone.
        scope: MaintenanceScope,
        /// The length of the period from the entry's timestamp. `None` ends the period.
        seconds: Option<u64>,
    },
    /// Records that every shard of a restored cluster has its replicas.
    FinishRestore,
    /// Disables a method of a service that has crashed.
    DisableMethod {
        /// The method, and the build in which it crashed.
        record: DisabledMethod,
        /// Whether to enable the method again.
        undo: bool,
    },
    /// Turns balancing by load on or off.
    SetLoadBalancing {
        /// Whether leaders are moved and shards are split because of load.
        is_enabled: bool,
    },
    /// Sets when shards are split automatically.
    SetSplitPolicy {
        /// The new policy.
        policy: super::SplitPolicy,
    },
    /// Sets the keyspace notifications that Redis commands send.
    SetKeyspaceEvents {
        /// The enabled notifications, one bit each.
        events: u16,
    },
    /// Replaces the Lua libraries of Redis clients with their next version.
    SetLibraries {
        /// All libraries.
        libraries: breccia_types::redis::Libraries,
    },
    /// Changes the feed or the indexes of a table, or stages, publishes or rolls back a table.
    Rules {
        /// The change.
        change: RulesChange,
    },
}

impl MetaWrite {
    /// Whether the change could keep a prepared migration from being published.
    pub(crate) const fn redefines_tables(&self) -> bool {
        match self {
            Self::CreateTable { .. }
            | Self::CreateServiceTable { .. }
            | Self::DescribeColumns { .. }
            | Self::BeginDrop { .. }
            | Self::BeginDropKeepingGrants { .. } => true,
            Self::Rules { change } => change.redefines_tables(),
            _ => false,
        }
    }

    /// Returns the partition rule that the command gives to a new table or copy, if it has one.
    #[must_use]
    pub fn partition(&self) -> Option<Partition> {
        match self {
            Self::CreateTable { options, .. }
            | Self::CreateServiceTable { options, .. }
            | Self::Rules { change: RulesChange::Stage { options: Some(options), .. } } => {
                Some(options.partition)
            }
            Self::Rules { change: RulesChange::Typed { typed } } => typed.partition(),
            _ => None,
        }
    }
}

/// Selects one of the two placements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlacementOf {
    /// The shards that hold slots.
    Shards,
    /// The meta shard; it is the one shard of its placement.
    Meta,
}

/// The reply to a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum MetaReply {
    /// The change was applied.
    Done,
    /// The table as it is now, or was until it was dropped.
    Table {
        /// The table.
        table: Table,
    },
    /// The function as it is now, or was until it was removed.
    Function {
        /// The function.
        function: Function,
    },
    /// A backup or a drill was requested.
    Number {
        /// The number of the backup or drill that will satisfy the request.
        number: u64,
    },
    /// Values of an identity column were reserved. There are none if the column has run out.
    Reserved {
        /// The value before the first one.
        after: i64,
        /// The last value.
        last: i64,
        /// The epoch until whose end the values may be used.
        epoch: i64,
    },
    /// The change was rejected.
    Refused {
        /// The reason for the rejection.
        refusal: MetaRefusal,
    },
}

/// Why a change was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "why", rename_all = "snake_case")]
pub enum MetaRefusal {
    /// A later incarnation of the node is registered, so this one is outdated or its data directory
    /// was copied.
    StaleIncarnation {
        /// The registered incarnation.
        known: u64,
    },
    /// The node still holds a replica.
    HoldsReplicas,
    /// There is no such node.
    UnknownNode,
    /// No other node would be left.
    LastNode,
    /// The placement has changed in the meantime.
    StaleEpoch {
        /// The current epoch.
        epoch: u64,
    },
    /// There is no such table.
    UnknownTable,
    /// The table already exists.
    TableExists,
    /// The table belongs to the system.
    TableProtected,
    /// The maximum number of tables has been reached.
    TooManyTables,
    /// There is no such function.
    UnknownFunction,
    /// The maximum number of functions has been reached.
    TooManyFunctions,
    /// There is no such user.
    UnknownUser,
    /// The user already exists.
    UserExists,
    /// The maximum number of users, or of one user's permissions or tokens, has been reached.
    TooManyUsers,
    /// No admin would be left to manage permissions.
    NoAdmin,
    /// The CAs have changed in the meantime.
    OtherAuthorities,
    /// Another coordinator has begun or ended a backup or a drill in the meantime, or another node
    /// has changed the schema or the Lua libraries, or is switching the table.
    Superseded,
    /// A migration is prepared. The change can be repeated once that is finished.
    Migrating,
    /// The schema of the table does not allow the change.
    Typed {
        /// The message for the user.
        reason: String,
    },
    /// The table's schema is being changed.
    InUse {
        /// The message for the user.
        reason: String,
    },
    /// The table cannot have the index.
    Index {
        /// The reason.
        error: IndexError,
    },
}
