//! The messages about row locks, and their encoding. None of them is stored.

use breccia_router::{Consistency, ShardRead};
use breccia_shard::kv;
use breccia_shard::transactions::spills::SpillRef;
use breccia_types::lock::{RowMode, TableMode, TableModes};
use breccia_types::read::KvRead;
use breccia_types::table::TableRef;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, NodeId, ServiceId, Slot, TableId};
use bytes::Bytes;

use super::SERVICE_ID;

const LOCK: u8 = 1;
const RELEASE: u8 = 2;
const READ: u8 = 3;

const EXEMPT: u8 = 1;
const IMPATIENT: u8 = 2;
const HOLDER: u8 = 3;

/// An open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Owner {
    pub(crate) node: NodeId,
    pub(crate) id: u64,
}

/// Identifies a state of an owner's locks in one shard, so that their loss is noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Token {
    pub(super) id: u64,
    /// The number of [`LockCall`]s so far.
    pub(super) calls: u64,
}

/// One lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Want {
    /// Unique within the owner, so that a repeated or late message cannot affect another lock.
    pub(crate) number: u64,
    pub(crate) slot: Slot,
    pub(crate) target: Target,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    Row(Bytes, RowMode),
    Table(TableMode),
}

/// A request to a shard's leader. Its reply is empty if the owner's locks are lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Call {
    /// The reply is [`Granted`].
    Lock(LockCall),
    /// Releases the locks with these numbers, or all.
    Release { owner: Owner, token: Option<Token>, numbers: Option<Vec<u64>> },
    /// Answers an encoded get as if a transaction's spills were committed.
    Read { spills: Vec<SpillRef>, read: Bytes },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LockCall {
    pub(crate) owner: Owner,
    /// The token of the last reply, if there has been one.
    pub(crate) token: Option<Token>,
    pub(crate) table: TableRef,
    /// The modes in which the owner holds the table, in any shard.
    pub(crate) held: TableModes,
    pub(crate) wants: Vec<Want>,
    /// Whether the call stops and queues at the first conflict, instead of passing over it.
    pub(crate) waits: bool,
    /// Whether the reply has the rows.
    pub(crate) reads: bool,
    /// The revision that the table's schema must have while they are read.
    pub(crate) revision: Option<u64>,
    /// The owner's spills, whose rows it sees.
    pub(crate) spills: Vec<SpillRef>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Granted {
    pub(crate) token: Token,
    /// Whether each want is granted. A call that waits omits those from its first conflict on.
    pub(crate) wants: Vec<bool>,
    /// The ids of the owners in the way of the first want that is not granted.
    pub(crate) blockers: Vec<u64>,
    /// The encoded reply to a multi-get of `wants`, or empty.
    pub(crate) rows: Bytes,
    /// For each of `wants`, the last round in which the owner has spilled its row, or zero. May be
    /// empty if all are zero.
    pub(crate) rounds: Vec<u64>,
}

/// How a command treats row locks. A plain write has no standing, and waits for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It is a step of a schema change, which must not wait for the transaction that makes it.
    Exempt,
    /// It fails instead of waiting.
    Impatient,
    /// It commits the rows that an owner has locked. With `releases`, that ends the locks.
    Holder { owner: Owner, token: Token, releases: bool },
}

/// The locks that a leader passes on to its successor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bequest(pub(super) Vec<BequeathedPart>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BequeathedPart {
    pub(super) owner: Owner,
    pub(super) token: Token,
    pub(super) holds: Vec<(TableId, Want)>,
}

impl Target {
    pub(crate) const fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Row(key, _) => Some(key),
            Self::Table(_) => None,
        }
    }

    /// Whether all shards have this lock. Any other is only in the shard of its slot.
    pub(crate) const fn is_everywhere(&self) -> bool {
        !self.table_mode().is_weak()
    }

    pub(crate) const fn table_mode(&self) -> TableMode {
        match self {
            Self::Row(_, mode) => mode.of_table(),
            Self::Table(mode) => *mode,
        }
    }
}

impl LockCall {
    /// Whether this first call of its owner has neither got nor queued for a lock. The leader then
    /// keeps nothing, so the token is void and the owner need not send a release.
    pub(crate) fn is_fruitless(&self, granted: &[bool]) -> bool {
        self.token.is_none() && !self.waits && !granted.contains(&true)
    }

    fn put(&self, to: &mut Writer<'_>) {
        put_owner(to, self.owner);
        to.put_option(self.token, put_token);
        self.table.put(to);
        to.put_u8(self.held.0);
        to.put_many(&self.wants, put_want);
        to.put_bool(self.waits);
        to.put_bool(self.reads);
        to.put_option(self.revision, Writer::put_varint);
        SpillRef::put_all(to, &self.spills);
    }
}

impl Call {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(128);
        let to = &mut Writer::new(&mut out);
        match self {
            Self::Lock(call) => {
                to.put_u8(LOCK);
                call.put(to);
            }
            Self::Read { spills, read } => {
                to.put_u8(READ);
                SpillRef::put_all(to, spills);
                to.put_bytes(read);
            }
            Self::Release { owner, token, numbers } => {
                to.put_u8(RELEASE);
                put_owner(to, *owner);
                to.put_option(*token, put_token);
                to.put_option(numbers.as_deref(), put_numbers);
            }
        }
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        Ok(match from.take_u8()? {
            LOCK => Self::Lock(LockCall {
                owner: take_owner(from)?,
                token: from.take_option(take_token)?,
                table: TableRef::take(from)?,
                held: TableModes(from.take_u8()?),
                wants: from.take_many(1, take_want)?,
                waits: from.take_bool()?,
                reads: from.take_bool()?,
                revision: from.take_option(Reader::take_varint)?,
                spills: SpillRef::take_all(from)?,
            }),
            RELEASE => Self::Release {
                owner: take_owner(from)?,
                token: from.take_option(take_token)?,
                numbers: from.take_option(take_numbers)?,
            },
            READ => Self::Read { spills: SpillRef::take_all(from)?, read: from.take_bytes()? },
            tag => return Err(from.unknown("call", tag)),
        })
    }
}

/// Returns the request for a get that sees the spills of a transaction, if it has any.
pub(crate) fn read_with_spills(spills: &[SpillRef], read: &KvRead) -> ShardRead {
    let request = kv::codec::encode_read(read);
    let consistency = Consistency::Linearizable;
    if spills.is_empty() {
        return ShardRead { service: kv::SERVICE_ID, request, consistency };
    }
    let request = Call::Read { spills: spills.to_vec(), read: request }.encode();
    ShardRead { service: SERVICE_ID, request, consistency }
}

impl Granted {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(32 + self.wants.len() + self.rows.len());
        let to = &mut Writer::new(&mut out);
        put_token(to, self.token);
        to.put_many(&self.wants, |to, is_granted| to.put_bool(*is_granted));
        put_numbers(to, &self.blockers);
        to.put_bytes(&self.rows);
        put_numbers(to, &self.rounds);
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        Ok(Self {
            token: take_token(from)?,
            wants: from.take_many(1, Reader::take_bool)?,
            blockers: take_numbers(from)?,
            rows: from.take_bytes()?,
            rounds: take_numbers(from)?,
        })
    }
}

impl Standing {
    /// Returns a command from which the leader takes this standing before it logs the rest.
    pub(crate) fn wrap(self, command: &Command) -> Command {
        let mut out = Vec::with_capacity(48 + command.payload.len());
        let to = &mut Writer::new(&mut out);
        match self {
            Self::Exempt => to.put_u8(EXEMPT),
            Self::Impatient => to.put_u8(IMPATIENT),
            Self::Holder { owner, token, releases } => {
                to.put_u8(HOLDER);
                put_owner(to, owner);
                put_token(to, token);
                to.put_bool(releases);
            }
        }
        to.put_varint(command.service.get().into());
        to.put_bytes(&command.payload);
        Command { service: SERVICE_ID, request_id: command.request_id, payload: out.into() }
    }

    /// Undoes [`Standing::wrap`], if there is just one command and it has a standing.
    pub(crate) fn take_from(commands: &mut [Command]) -> Result<Option<Self>, DecodeError> {
        let [command @ Command { service: SERVICE_ID, .. }] = commands else { return Ok(None) };
        let from = &mut Reader::new(command.payload.clone());
        let standing = match from.take_u8()? {
            EXEMPT => Self::Exempt,
            IMPATIENT => Self::Impatient,
            HOLDER => Self::Holder {
                owner: take_owner(from)?,
                token: take_token(from)?,
                releases: from.take_bool()?,
            },
            tag => return Err(from.unknown("standing", tag)),
        };
        command.service = ServiceId::new(from.take_number()?);
        command.payload = from.take_bytes()?;
        Ok(Some(standing))
    }
}

impl Bequest {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        Writer::new(&mut out).put_many(&self.0, |to, part| {
            put_owner(to, part.owner);
            put_token(to, part.token);
            to.put_many(&part.holds, |to, (table, want)| {
                to.put_varint(table.get().into());
                put_want(to, want);
            });
        });
        out
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let take_hold =
            |from: &mut Reader| Ok((TableId::new(from.take_number()?), take_want(from)?));
        let take_part = |from: &mut Reader| {
            let owner = take_owner(from)?;
            let token = take_token(from)?;
            Ok(BequeathedPart { owner, token, holds: from.take_many(1, take_hold)? })
        };
        Reader::new(bytes).take_many(1, take_part).map(Self)
    }
}

fn put_owner(to: &mut Writer<'_>, owner: Owner) {
    to.put_varint(owner.node.get());
    to.put_varint(owner.id);
}

fn take_owner(from: &mut Reader) -> Result<Owner, DecodeError> {
    Ok(Owner { node: NodeId::new(from.take_varint()?), id: from.take_varint()? })
}

fn put_token(to: &mut Writer<'_>, token: Token) {
    to.put_varint(token.id);
    to.put_varint(token.calls);
}

fn take_token(from: &mut Reader) -> Result<Token, DecodeError> {
    Ok(Token { id: from.take_varint()?, calls: from.take_varint()? })
}

fn put_numbers(to: &mut Writer<'_>, numbers: &[u64]) {
    to.put_many(numbers, |to, number| to.put_varint(*number));
}

fn take_numbers(from: &mut Reader) -> Result<Vec<u64>, DecodeError> {
    from.take_many(1, Reader::take_varint)
}

fn put_want(to: &mut Writer<'_>, want: &Want) {
    to.put_varint(want.number);
    to.put_varint(want.slot.get().into());
    to.put_option(want.target.key(), |to, key| to.put_bytes(key));
    to.put_u8(match want.target {
        Target::Row(_, mode) => mode as u8,
        Target::Table(mode) => mode as u8,
    });
}

fn take_want(from: &mut Reader) -> Result<Want, DecodeError> {
    let number = from.take_varint()?;
    let at = from.position();
    let slot = Slot::new(from.take_number()?).ok_or(DecodeError::OutOfRange { at })?;
    let key = from.take_option(Reader::take_bytes)?;
    let mode = from.take_u8()?;
    let target = match key {
        Some(key) => RowMode::ALL.get(usize::from(mode)).map(|mode| Target::Row(key, *mode)),
        None => TableMode::ALL.get(usize::from(mode)).copied().map(Target::Table),
    };
    Ok(Want { number, slot, target: target.ok_or_else(|| from.unknown("mode", mode))? })
}
