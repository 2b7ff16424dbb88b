//! The receiver's side of a send, which runs each send once and in order.
//!
//! The commit that runs a send from another shard also stores a *receipt* with its outcome, which
//! answers any duplicate. Each delivery carries the *floor* of its home: the lowest number that has
//! not ended there. The receiver keeps the highest floor of each slot, runs nothing below it, and
//! can therefore delete the receipts below it. Neither depends on a clock.
//!
//! ```text
//! R | home u16 BE | number u64 BE -> version u8 = 1 | outcome
//! F | home u16 BE                 -> version u8 = 1 | floor | the number from which receipts remain
//! delivery  home | floor | flag [outcome] | sends: count, each number | flags [context] | target
//! attempt   1 | outcome; 2 | error; 3: deferred
//! ```

use std::sync::Arc;

use breccia_store::{StoreError, Transaction};
use breccia_types::Slot;
use breccia_types::wire::{DecodeError, Reader, Writer};

use super::context::{self, CallContext};
use super::envelope::{Outcome, Target};
use super::operation::Operation;
use super::pending::{CallId, PendingCall, Queue, decode_record, put_slot, slot_of_key, take_slot};

const RECEIPT: u8 = b'R';
const FLOOR: u8 = b'F';
const VERSION: u8 = 1;
/// The maximum number of old receipts that are deleted for each new one.
const DELETED_AT_ONCE: usize = 64;

const ENDED: u8 = 1;
const FAILED: u8 = 2;
const DEFERRED: u8 = 3;

/// Consecutive sends from one key to another, starting with the first that has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The slot of the sender.
    pub home: Slot,
    /// A number below which all sends of the slot have ended.
    pub floor: u64,
    /// If set, the sends do not run. Those that have not ended yet end with this outcome.
    pub imposed: Option<Outcome>,
    /// The sends, in order.
    pub sends: Vec<DeliveredSend>,
}

/// One send of a [`Delivery`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveredSend {
    /// The number of the send.
    pub number: u64,
    /// See [`Envelope::is_lenient`](super::envelope::Envelope::is_lenient).
    pub is_lenient: bool,
    /// The call.
    pub target: Target,
    /// What the call carries besides its request.
    pub context: Option<Arc<CallContext>>,
}

/// Where the sender of a delivery is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// In the receiver's shard. The commit that runs a send also removes it, so no receipt is needed.
    SameShard,
    /// In another shard.
    OtherShard,
}

/// The receiver's response to one send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attempt {
    /// The send has ended, in this attempt or an earlier one.
    Ended(Outcome),
    /// The function failed, and nothing was written.
    Failed(String),
    /// The send must be delivered again: an earlier send has not ended, or the shard is busy.
    Deferred,
}

/// The record that a send has ended, and the floor that it was delivered with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// The slot of the sender.
    pub home: Slot,
    /// The number of the send.
    pub number: u64,
    /// See [`Delivery::floor`].
    pub floor: u64,
    /// How the send ended.
    pub outcome: Outcome,
}

/// The floor of a slot, as the receiver stores it.
#[derive(Default, PartialEq, Eq)]
struct Floor {
    number: u64,
    /// All receipts below this number have been deleted.
    deleted: u64,
}

impl Delivery {
    /// A delivery that drops a send, unless the receiver has already run it.
    #[must_use]
    pub fn dropping(call: &PendingCall, compensates: bool) -> Self {
        let imposed = Some(Outcome::Dropped { compensates });
        let send = DeliveredSend { context: None, ..DeliveredSend::of(call) };
        Self { home: call.id.home, floor: 0, imposed, sends: vec![send] }
    }

    /// The slot of the receiver.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.sends.first().and_then(|send| send.target.key()).map_or(self.home, |k| slot_of_key(k))
    }

    /// Returns the response to the send at position `at` if the send must not run now.
    ///
    /// `has_run` tells whether a send has run in this transaction, which implies that the sends
    /// before it have ended. It only saves reads.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn check(
        &self,
        transaction: &Transaction<'_>,
        (at, origin): (usize, Origin),
        has_run: impl Fn(CallId) -> bool,
    ) -> Result<Option<Attempt>, StoreError> {
        let Some((send, earlier)) = self.sends.get(..=at).and_then(<[_]>::split_last) else {
            return Ok(Some(Attempt::Deferred));
        };
        let floor = match origin {
            Origin::SameShard => 0,
            Origin::OtherShard => Floor::read(transaction, self.home)?.number,
        };
        let outcome_of = |send: &DeliveredSend| match origin {
            Origin::SameShard => {
                Ok((!self.id_of(send).is_pending(transaction)?).then_some(Outcome::Unknown))
            }
            Origin::OtherShard if send.number < floor => Ok(Some(Outcome::Unknown)),
            Origin::OtherShard => find_receipt(transaction, self.home, send.number),
        };
        if let Some(outcome) = outcome_of(send)? {
            return Ok(Some(Attempt::Ended(outcome)));
        }
        for send in earlier.iter().rev().take_while(|send| !has_run(self.id_of(send))) {
            match outcome_of(send)? {
                None => return Ok(Some(Attempt::Deferred)),
                Some(Outcome::Done | Outcome::Returned(_) | Outcome::Rejected(_)) => break,
                // A send can be dropped out of order, so it proves nothing about earlier ones.
                Some(Outcome::Dropped { .. } | Outcome::Unknown) => {}
            }
        }
        Ok(None)
    }

    /// The operation that must be committed together with the writes of a send.
    #[must_use]
    pub fn end(&self, send: &DeliveredSend, origin: Origin, outcome: Outcome) -> Operation {
        let (home, number, floor) = (self.home, send.number, self.floor);
        match origin {
            Origin::SameShard => Operation::End { id: self.id_of(send), outcome },
            Origin::OtherShard => Operation::Receipt(Receipt { home, number, floor, outcome }),
        }
    }

    /// The id of a send in its home.
    #[must_use]
    pub const fn id_of(&self, send: &DeliveredSend) -> CallId {
        CallId::new(Queue::Sends, self.home, send.number)
    }

    /// Encodes the delivery.
    pub fn put(&self, to: &mut Writer<'_>) {
        put_slot(to, self.home);
        to.put_varint(self.floor);
        to.put_option(self.imposed.as_ref(), |to, outcome| outcome.put(to));
        to.put_many(&self.sends, |to, send| {
            to.put_varint(send.number);
            context::put(to, send.is_lenient, send.context.as_deref());
            send.target.put(to);
        });
    }

    /// Decodes a delivery that [`Delivery::put`] encoded.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let (home, floor) = (take_slot(from)?, from.take_varint()?);
        let imposed = from.take_option(Outcome::take)?;
        let sends = from.take_many(7, |from| {
            let (number, (is_lenient, context)) = (from.take_varint()?, context::take(from)?);
            Ok(DeliveredSend { number, is_lenient, target: Target::take(from)?, context })
        })?;
        Ok(Self { home, floor, imposed, sends })
    }
}

impl DeliveredSend {
    pub(super) fn of(PendingCall { id, envelope, .. }: &PendingCall) -> Self {
        Self {
            number: id.number,
            is_lenient: envelope.is_lenient,
            target: envelope.target.clone(),
            context: envelope.context.clone(),
        }
    }
}

impl Attempt {
    /// Encodes the response.
    pub fn put(&self, to: &mut Writer<'_>) {
        match self {
            Self::Ended(outcome) => {
                to.put_u8(ENDED);
                outcome.put(to);
            }
            Self::Failed(error) => {
                to.put_u8(FAILED);
                to.put_bytes(error.as_bytes());
            }
            Self::Deferred => to.put_u8(DEFERRED),
        }
    }

    /// Decodes a response that [`Attempt::put`] encoded.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match from.take_u8()? {
            ENDED => Self::Ended(Outcome::take(from)?),
            FAILED => Self::Failed(from.take_text()?),
            DEFERRED => Self::Deferred,
            tag => return Err(from.unknown("response to a send", tag)),
        })
    }
}

impl Receipt {
    /// Stores the receipt, raises the floor, and deletes receipts below the floor.
    pub(super) fn apply(&self, transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
        let before = Floor::read(transaction, self.home)?;
        let mut floor = Floor { number: before.number.max(self.floor), ..before };
        if floor.deleted < floor.number {
            floor.deleted = delete_receipts(transaction, self.home, &floor)?;
        }
        if floor != before {
            floor.write(transaction, self.home);
        }
        let mut stored = vec![VERSION];
        self.outcome.put(&mut Writer::new(&mut stored));
        transaction.put_own(&receipt_record(self.home, self.number), stored);
        Ok(())
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        put_slot(to, self.home);
        to.put_varint(self.number);
        to.put_varint(self.floor);
        self.outcome.put(to);
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let (home, number, floor) = (take_slot(from)?, from.take_varint()?, from.take_varint()?);
        Ok(Self { home, number, floor, outcome: Outcome::take(from)? })
    }
}

impl Floor {
    fn read(transaction: &Transaction<'_>, home: Slot) -> Result<Self, StoreError> {
        let stored = transaction.get_own(&record_of(FLOOR, home))?;
        let Some(stored) = stored else { return Ok(Self::default()) };
        decode_record("the floor of a slot", stored, |from| {
            Ok(Self { number: from.take_varint()?, deleted: from.take_varint()? })
        })
    }

    fn write(&self, transaction: &mut Transaction<'_>, home: Slot) {
        let mut stored = vec![VERSION];
        let mut to = Writer::new(&mut stored);
        to.put_varint(self.number);
        to.put_varint(self.deleted);
        transaction.put_own(&record_of(FLOOR, home), stored);
    }
}

fn find_receipt(
    transaction: &Transaction<'_>,
    home: Slot,
    number: u64,
) -> Result<Option<Outcome>, StoreError> {
    let stored = transaction.get_own(&receipt_record(home, number))?;
    stored.map(|stored| decode_record("a receipt", stored, Outcome::take)).transpose()
}

/// Deletes the first receipts below a floor. Returns the number from which receipts remain.
fn delete_receipts(
    transaction: &mut Transaction<'_>,
    home: Slot,
    floor: &Floor,
) -> Result<u64, StoreError> {
    let (prefix, from) = (record_of(RECEIPT, home), receipt_record(home, floor.deleted));
    let found = transaction.own_from(&prefix, &from, DELETED_AT_ONCE + 1)?;
    for (deleted, (record, _)) in found.into_iter().enumerate() {
        let number = record.last_chunk().map_or(u64::MAX, |number| u64::from_be_bytes(*number));
        if number >= floor.number || deleted == DELETED_AT_ONCE {
            return Ok(number.min(floor.number));
        }
        transaction.delete_own(&record);
    }
    Ok(floor.number)
}

const fn record_of(kind: u8, home: Slot) -> [u8; 3] {
    let [high, low] = home.get().to_be_bytes();
    [kind, high, low]
}

fn receipt_record(home: Slot, number: u64) -> Vec<u8> {
    [&record_of(RECEIPT, home)[..], &number.to_be_bytes()].concat()
}
