//! The meta service, which stores the state that all nodes must agree on: the nodes, the tables and
//! the placement of each shard's replicas.
//!
//! The state consists of the own records of the meta shard, of which every node has a replica. A
//! node reloads its replica after each change, so it never has to query another node. The replica
//! may be slightly behind, which the placement's epoch reveals.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

use breccia_ring::{Placement, Role};
use breccia_store::{Reader, Transaction};
use breccia_types::limits::{FUNCTIONS_MAX, TABLES_MAX};
use breccia_types::redis::Database;
use breccia_types::table::PREVIOUS_SUFFIX;
use breccia_types::{
    Column, Function, FunctionKind, FunctionLimits, Level, LogIndex, Member, MemberStatus,
    ModuleDigest, NodeId, ServiceId, Table, TableId, TableOptions, Timestamp,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub mod backups;
mod disabled;
pub mod inferred;
pub mod maintenance;
mod messages;
mod preferences;
mod records;
pub mod restore;
pub mod rules;
mod schemas;
mod state;
mod users;

pub use disabled::DisabledMethod;
pub use messages::{MetaRefusal, MetaReply, MetaWrite, PlacementOf};
pub use preferences::NodePreferences;
pub use schemas::{StoredIndex, StoredSchema};
pub use state::{ClusterState, Founding, MetaError, Settings, SplitPolicy, read_module};

use breccia_shard::base64_text;
use breccia_shard::machine::read_applied;
use breccia_shard::service::{ReadError, Service, ServiceContext, WriteError};
use breccia_shard::upgrade::level_in;
use inferred::InferColumns;
use records::Records;

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(3);

/// The format version of messages and records.
const VERSION: u8 = 1;

/// The number of table ids, and of replica ids, that a recovery skips.
const IDS_SKIPPED: u32 = 100_000;

/// The service that changes the cluster's shared state.
#[derive(Debug, Clone, Copy, Default)]
pub struct MetaService;

impl Service for MetaService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        if !self.knows(&command) && level_in(context.transaction)? > Level::INITIAL {
            let reason =
                "it contains fields or values that this version does not support".to_owned();
            return Err(WriteError::Malformed { reason });
        }
        let reply = match InferColumns::decode(&command) {
            Some(write) => write.apply(context.transaction)?,
            None => apply(context.transaction, decode(&command)?)?,
        };
        Ok(encode(&reply))
    }

    /// A field that this version does not know would be lost when its record is rewritten. A
    /// command therefore counts as known only if decoding and encoding it reproduces its bytes.
    fn knows(&self, command: &Bytes) -> bool {
        decode::<MetaWrite>(command).is_ok_and(|write| encode(&write) == *command)
            || InferColumns::decode(command).is_some()
    }

    /// Changes to the cluster's state are small, and must be possible when the disk is full.
    fn frees_space(&self, _: &Bytes) -> bool {
        true
    }

    /// The only read has an empty request and returns the index of the last applied entry. Once a
    /// node's own replica has applied that entry, the node has every change that was committed
    /// before its read.
    fn read(&self, shard: &dyn Reader, _now: Timestamp, _: Bytes) -> Result<Bytes, ReadError> {
        Ok(encode(&read_applied(shard)?.index.get()))
    }
}

/// Encodes a change.
#[must_use]
pub fn encode_write(write: &MetaWrite) -> Bytes {
    encode(write)
}

/// Decodes the response to a read.
///
/// # Errors
/// [`MetaError::Malformed`].
pub fn decode_applied(reply: &[u8]) -> Result<LogIndex, MetaError> {
    decode(reply).map(LogIndex::new)
}

/// Decodes a reply.
///
/// # Errors
/// [`MetaError::Malformed`].
pub fn decode_reply(reply: &[u8]) -> Result<MetaReply, MetaError> {
    decode(reply)
}

/// Encodes a message or a record as a version byte followed by JSON.
fn encode(value: &impl Serialize) -> Bytes {
    let mut encoded = vec![VERSION];
    // Serialization fails only for maps with non-string keys, and there are none.
    encoded.extend(serde_json::to_vec(value).unwrap_or_default());
    encoded.into()
}

fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<T, MetaError> {
    let malformed = |reason: String| MetaError::Malformed {
        what: "a record or message of the meta shard",
        reason,
    };
    match bytes.split_first() {
        Some((&VERSION, json)) => {
            serde_json::from_slice(json).map_err(|error| malformed(error.to_string()))
        }
        Some((version, _)) => Err(malformed(format!("unknown format version {version}"))),
        None => Err(malformed("it is empty".to_owned())),
    }
}

/// Applies one change. A rejected change writes nothing.
fn apply(transaction: &mut Transaction<'_>, write: MetaWrite) -> Result<MetaReply, MetaError> {
    let (now, level) = (transaction.timestamp(), level_in(transaction)?);
    let mut records = Records::new(transaction);
    if let Some(refusal) = obstacle_to(&records, &write)? {
        return Ok(refusal);
    }
    let refusal = match write {
        MetaWrite::Register { member } => register(&mut records, member)?,
        MetaWrite::Remove { node } => remove(&mut records, node)?,
        MetaWrite::Mark { node, status } => mark(&mut records, node, status)?,
        MetaWrite::SetWeight { node, weight } => {
            preferences::change(&mut records, node, |it| it.weight = Some(weight))?
        }
        MetaWrite::StepDown { node, undo } => {
            preferences::change(&mut records, node, |it| it.has_stepped_down = !undo)?
        }
        MetaWrite::DisableMethod { record, undo } => {
            records.disable(record, undo).map(|()| None)?
        }
        MetaWrite::FinishRestore => records.finish_restore().map(|()| None)?,
        MetaWrite::SetMaintenance { scope, seconds } => {
            records.set_maintenance(scope, seconds).map(|()| None)?
        }
        MetaWrite::Configure { settings } => records.configure(settings).map(|()| None)?,
        MetaWrite::Place { of, from_epoch, placement } => {
            place(&mut records, of, from_epoch, placement.into())?
        }
        MetaWrite::CreateTable { name, options } => return create(&mut records, name, options),
        MetaWrite::CreateServiceTable { name, options, service } => {
            let reply = create(&mut records, name, options)?;
            if let MetaReply::Table { table } = &reply {
                records.put_owner(table.id, &service);
            }
            return Ok(reply);
        }
        MetaWrite::DescribeColumns { name, columns, key_template } => {
            return describe_columns(&mut records, &name, columns, key_template, now);
        }
        MetaWrite::BeginDrop { name } => return drop_with_grants(&mut records, &name, None, level),
        MetaWrite::BeginDropKeepingGrants { name } => return begin_drop(&mut records, &name),
        MetaWrite::DeployFunction { name, kind, digest, limits, module } => {
            let new = NewFunction { name, kind, digest, limits, module, deployed_at: now };
            return deploy(&mut records, new);
        }
        MetaWrite::RemoveFunction { name } => return remove_function(&mut records, &name),
        MetaWrite::CreateUser { name } => users::create(&mut records, name)?,
        MetaWrite::RemoveUser { name } => users::remove(&mut records, &name)?,
        MetaWrite::ChangeUser { name, change } => users::change(&mut records, &name, change)?,
        MetaWrite::SetAccess { mode } => users::set_access(&mut records, mode)?,
        MetaWrite::SetUser { name, changes } => users::set(&mut records, name, changes)?,
        MetaWrite::SetAuthorities { from, to } => users::set_ca(&mut records, from.as_ref(), &to)?,
        MetaWrite::Ban { members } => ban(&mut records, &members, (now, level)).map(|()| None)?,
        MetaWrite::Rules { change } => return rules::change(&mut records, change, now, level),
        MetaWrite::Backup { change } => return backups::change(&mut records, change, now),
        MetaWrite::RecordSchema { schema } => schemas::record(&mut records, &schema)?,
        MetaWrite::OpenDatabase { number } => return open_database(&mut records, number),
        MetaWrite::SetKeyspaceEvents { events } => {
            records.put_keyspace_events(events).map(|()| None)?
        }
        MetaWrite::SetLibraries { libraries } => records.replace_libraries(&libraries)?,
        MetaWrite::SetLoadBalancing { is_enabled } => {
            records.put_ignores_load(!is_enabled);
            None
        }
        MetaWrite::SetSplitPolicy { policy } => {
            records.put_split_policy(policy);
            None
        }
        MetaWrite::FinishDrop { table } => finish_drop(&mut records, table, now).map(|()| None)?,
    };
    Ok(refusal.map_or(MetaReply::Done, refused))
}

/// Returns the rejection of a change that SQL's definitions do not allow now.
fn obstacle_to(
    records: &Records<'_, '_>,
    write: &MetaWrite,
) -> Result<Option<MetaReply>, MetaError> {
    if write.redefines_tables() && records.has_prepared_migration()? {
        return Ok(Some(refused(MetaRefusal::Migrating)));
    }
    let (MetaWrite::BeginDrop { name } | MetaWrite::BeginDropKeepingGrants { name }) = write else {
        return Ok(None);
    };
    records.table(name)?.map_or(Ok(None), |table| rules::typed::bound_by_sql(records, &table))
}

const fn refused(refusal: MetaRefusal) -> MetaReply {
    MetaReply::Refused { refusal }
}

fn register(
    records: &mut Records<'_, '_>,
    mut member: Member,
) -> Result<Option<MetaRefusal>, MetaError> {
    if records.is_banned(member.node)? {
        return Ok(Some(MetaRefusal::UnknownNode));
    }
    if let Some(known) = records.member(member.node)? {
        if known.incarnation > member.incarnation {
            return Ok(Some(MetaRefusal::StaleIncarnation { known: known.incarnation }));
        }
        member.status = known.status;
    }
    records.put_member(&member);
    Ok(None)
}

fn remove(records: &mut Records<'_, '_>, node: NodeId) -> Result<Option<MetaRefusal>, MetaError> {
    for of in [PlacementOf::Shards, PlacementOf::Meta] {
        let placement = records.placement(of)?;
        if holds_replicas(&placement, node) {
            return Ok(Some(MetaRefusal::HoldsReplicas));
        }
    }
    records.delete_member(node);
    Ok(None)
}

fn mark(
    records: &mut Records<'_, '_>,
    node: NodeId,
    status: MemberStatus,
) -> Result<Option<MetaRefusal>, MetaError> {
    let Some(mut member) = records.member(node)? else {
        return Ok(Some(MetaRefusal::UnknownNode));
    };
    let stays = |other: &Member| other.node != node && other.status == MemberStatus::Active;
    if status == MemberStatus::Draining && !records.members()?.iter().any(stays) {
        return Ok(Some(MetaRefusal::LastNode));
    }
    member.status = status;
    records.put_member(&member);
    Ok(None)
}

fn ban(
    records: &mut Records<'_, '_>,
    lost: &[Member],
    (now, level): (Timestamp, Level),
) -> Result<(), MetaError> {
    let mut is_new = false;
    for member in lost {
        is_new |= !records.is_banned(member.node)?;
        records.put_banned(member);
    }
    if !is_new {
        return Ok(());
    }
    // Surviving shards may contain ids that only the lost replicas of the meta shard had recorded.
    let mut cluster = records.cluster()?;
    cluster.next_table = TableId::new(cluster.next_table.get().saturating_add(IDS_SKIPPED));
    records.put_cluster(&cluster);
    for of in [PlacementOf::Shards, PlacementOf::Meta] {
        let next = records.placement(of)?.after_skipping_ids(u64::from(IDS_SKIPPED));
        records.put_placement(of, &next);
    }
    if level >= Level::TABLE_RULES { rules::on_recovery(records, now) } else { Ok(()) }
}

fn holds_replicas(placement: &Placement, node: NodeId) -> bool {
    placement.held_by(node).next().is_some()
}

fn place(
    records: &mut Records<'_, '_>,
    of: PlacementOf,
    from_epoch: u64,
    encoded: Bytes,
) -> Result<Option<MetaRefusal>, MetaError> {
    let present = records.placement(of)?;
    if present.epoch().get() != from_epoch {
        return Ok(Some(MetaRefusal::StaleEpoch { epoch: present.epoch().get() }));
    }
    let next = Placement::decode(encoded)?;
    let grows = next.epoch() > present.epoch() && next.last_replica() >= present.last_replica();
    let is_led = |(shard, _)| next.replicas(shard).iter().any(|place| place.role == Role::Voter);
    if !grows || !next.shards().all(is_led) {
        return Err(MetaError::Malformed {
            what: "a placement",
            reason: "it is not a valid successor of the current placement".to_owned(),
        });
    }
    records.put_placement(of, &next);
    Ok(None)
}

fn create(
    records: &mut Records<'_, '_>,
    name: String,
    options: TableOptions,
) -> Result<MetaReply, MetaError> {
    if records.table(&name)?.is_some() {
        return Ok(refused(MetaRefusal::TableExists));
    }
    let mut cluster = records.cluster()?;
    if cluster.tables >= TABLES_MAX {
        return Ok(refused(MetaRefusal::TooManyTables));
    }
    let table = Table::new(cluster.next_table, name, options);
    cluster.next_table = TableId::new(table.id.get().saturating_add(1));
    cluster.tables = cluster.tables.saturating_add(1);
    records.put_cluster(&cluster);
    records.put_table(&table);
    Ok(MetaReply::Table { table })
}

fn describe_columns(
    records: &mut Records<'_, '_>,
    name: &str,
    columns: Vec<Column>,
    key_template: Option<String>,
    now: Timestamp,
) -> Result<MetaReply, MetaError> {
    let Some(mut table) = records.table(name)? else {
        return Ok(refused(MetaRefusal::UnknownTable));
    };
    if records.schema_rule(table.id)?.is_some() {
        return Ok(rules::typed::keep_columns(table, &columns, key_template.as_deref()));
    }
    if table.options.columns != columns || table.options.key_template != key_template {
        rules::on_altered(records, table.id)?;
    }
    table.options.columns = columns;
    table.options.key_template = key_template;
    rules::on_columns_changed(records, &table, now)?;
    records.put_table(&table);
    Ok(MetaReply::Table { table })
}

/// The table of a database has a fixed id, and does not count toward the limit on tables.
fn open_database(records: &mut Records<'_, '_>, number: u8) -> Result<MetaReply, MetaError> {
    let Some(new) = Database::with_id(number).map(Database::table) else {
        return Ok(refused(MetaRefusal::UnknownTable));
    };
    let table = records.table(&new.name)?.unwrap_or(new);
    records.put_table(&table);
    Ok(MetaReply::Table { table })
}

/// A function that is to be deployed.
struct NewFunction {
    name: String,
    kind: FunctionKind,
    digest: ModuleDigest,
    limits: FunctionLimits,
    module: Bytes,
    deployed_at: Timestamp,
}

/// Deploys a function. The previous version is kept for calls that are in progress, and the version
/// before that is deleted.
fn deploy(records: &mut Records<'_, '_>, new: NewFunction) -> Result<MetaReply, MetaError> {
    let NewFunction { name, kind, digest, limits, module, deployed_at } = new;
    let present = records.function(&name)?;
    let is_same = |known: &Function| known.digest == digest && known.limits == limits;
    if let Some(function) = present.as_ref().filter(|known| is_same(known)) {
        return Ok(MetaReply::Function { function: function.clone() });
    }
    if present.is_none() && records.functions_up_to(FUNCTIONS_MAX)? >= FUNCTIONS_MAX {
        return Ok(refused(MetaRefusal::TooManyFunctions));
    }
    let version = present.map_or(1, |known| known.version.saturating_add(1));
    if let Some(before) = version.checked_sub(2).filter(|before| *before > 0) {
        records.delete_module(&name, before);
    }
    let module_bytes = u64::try_from(module.len()).unwrap_or(u64::MAX);
    let function = Function { name, kind, version, digest, module_bytes, limits, deployed_at };
    records.put_function(&function, &module);
    Ok(MetaReply::Function { function })
}

fn remove_function(records: &mut Records<'_, '_>, name: &str) -> Result<MetaReply, MetaError> {
    let Some(function) = records.function(name)? else {
        return Ok(refused(MetaRefusal::UnknownFunction));
    };
    records.delete_function(name);
    for version in [function.version, function.version.saturating_sub(1)] {
        records.delete_module(name, version);
    }
    Ok(MetaReply::Function { function })
}

/// Drops a table, and ends the grants that name it. Only `creator`, who has created the next table
/// with this name in the same transaction, keeps them.
fn drop_with_grants(
    records: &mut Records<'_, '_>,
    name: &str,
    creator: Option<&str>,
    level: Level,
) -> Result<MetaReply, MetaError> {
    let reply = begin_drop(records, name)?;
    if level >= Level::SAFE_DEFAULTS && matches!(reply, MetaReply::Table { .. }) {
        users::end_grants(records, name, creator)?;
    }
    Ok(reply)
}

fn begin_drop(records: &mut Records<'_, '_>, name: &str) -> Result<MetaReply, MetaError> {
    if let Some(live) = name.strip_suffix(PREVIOUS_SUFFIX)
        && let Some(table) = rules::drop_previous(records, live)?
    {
        return Ok(MetaReply::Table { table });
    }
    let Some(table) = records.table(name)? else {
        return Ok(refused(MetaRefusal::UnknownTable));
    };
    if Database::of_table(table.id).is_some() {
        return Ok(refused(MetaRefusal::TableProtected));
    }
    let mut cluster = records.cluster()?;
    cluster.tables = cluster.tables.saturating_sub(1);
    records.put_cluster(&cluster);
    records.delete_table(name);
    records.delete_owner(table.id);
    records.delete_inferred(table.id);
    records.put_dropping(&table);
    Ok(MetaReply::Table { table })
}

fn finish_drop(
    records: &mut Records<'_, '_>,
    table: TableId,
    now: Timestamp,
) -> Result<(), MetaError> {
    records.delete_dropping(table);
    rules::on_dropped(records, table, now)
}

#[cfg(test)]
mod tests;
