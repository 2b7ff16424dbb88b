//! What nodes ask of the meta service, and what it replies.

use breccia_types::{
    AccessMode, Authorities, Column, Function, FunctionKind, FunctionLimits, Member, MemberStatus,
    ModuleDigest, NodeId, Table, TableId, TableOptions, UserChange,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Settings, base64_text};

/// A change. Commands and replies are a version byte and JSON: they are rare, and the tables
/// they carry are JSON everywhere else.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum MetaWrite {
    /// Adds a node, or tells of its new run and addresses.
    Register {
        /// The node.
        member: Member,
    },
    /// Forgets a node that holds no replica any more.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Says what is to become of a node.
    Mark {
        /// The node.
        node: NodeId,
        /// What is to become of it.
        status: MemberStatus,
    },
    /// Replaces the settings.
    Configure {
        /// The settings.
        settings: Settings,
    },
    /// Replaces a placement by one that was made from it.
    Place {
        /// Of the shards, or of the meta shard itself.
        of: PlacementOf,
        /// The epoch of the placement that it was made from.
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
    /// Creates a table that the functions of a service alone write.
    CreateServiceTable {
        /// Its name.
        name: String,
        /// Its options.
        options: TableOptions,
        /// The service.
        service: String,
    },
    /// Replaces what is known of a table's columns.
    DescribeColumns {
        /// The table's name.
        name: String,
        /// The columns.
        columns: Vec<Column>,
        /// How keys were made of them.
        key_template: Option<String>,
    },
    /// Takes a table from clients; its rows are still to be removed.
    BeginDrop {
        /// The table's name.
        name: String,
    },
    /// Deploys a function: a further version, if there is one of the name.
    DeployFunction {
        /// Its name.
        name: String,
        /// What it does.
        kind: FunctionKind,
        /// Names the module.
        digest: ModuleDigest,
        /// What a call may use.
        limits: FunctionLimits,
        /// The module.
        #[serde(with = "base64_text")]
        module: Bytes,
    },
    /// Forgets a function.
    RemoveFunction {
        /// Its name.
        name: String,
    },
    /// Adds a user.
    CreateUser {
        /// The user's name.
        name: String,
    },
    /// Forgets a user.
    RemoveUser {
        /// The user's name.
        name: String,
    },
    /// Changes what a user may do, or signs in with.
    ChangeUser {
        /// The user's name.
        name: String,
        /// What changes.
        change: UserChange,
    },
    /// Makes all of these changes of a user or none, and adds the user first if there is none.
    SetUser {
        /// The user's name.
        name: String,
        /// The changes, in their order.
        changes: Vec<UserChange>,
    },
    /// Says whether users must sign in.
    SetAccess {
        /// Whether.
        mode: AccessMode,
    },
    /// Says which keys nodes prove by who they are, if that is still as it was.
    SetAuthorities {
        /// What it was.
        from: Option<Authorities>,
        /// What it is to be.
        to: Authorities,
    },
    /// Forgets a dropped table, once no shard holds rows of it.
    FinishDrop {
        /// The table.
        table: TableId,
    },
}

/// What a placement is of.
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
    /// It is made.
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
    /// It was not made.
    Refused {
        /// Why.
        refusal: MetaRefusal,
    },
}

/// Why a change was not made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "why", rename_all = "snake_case")]
pub enum MetaRefusal {
    /// A later run of the node is known: this one is over, or its directory was copied.
    StaleIncarnation {
        /// The run that is known.
        known: u64,
    },
    /// The node still holds a replica.
    HoldsReplicas,
    /// There is no such node.
    UnknownNode,
    /// No other node would be left.
    LastNode,
    /// The placement has changed meanwhile.
    StaleEpoch {
        /// Its epoch now.
        epoch: u64,
    },
    /// There is no such table.
    UnknownTable,
    /// There is such a table already.
    TableExists,
    /// The table belongs to the system.
    TableProtected,
    /// There are as many tables as there may be.
    TooManyTables,
    /// There is no such function.
    UnknownFunction,
    /// There are as many functions as there may be.
    TooManyFunctions,
    /// There is no such user.
    UnknownUser,
    /// There is such a user already.
    UserExists,
    /// There are as many users as there may be, or as many rights or tokens of one.
    TooManyUsers,
    /// Nobody could change who may do what any more.
    NoAdmin,
    /// The keys of nodes have changed meanwhile.
    OtherAuthorities,
}
