//! Keeps replies in the order of their commands, although some are known later than others.

use breccia_types::strings::StringReply;
use breccia_types::{RequestError, ShardId, join_parts};

use super::metrics::Metrics;
use crate::command::WriteReply;
use crate::encoder::{Encoder, Protocol};
use crate::error::ReplyError;
use crate::reply::Reply;

/// The outcome of one write.
type WriteResult = Result<StringReply, RequestError>;

/// The replies of one batch. Replies that follow a write in flight are held back.
pub(crate) struct Replies {
    /// Encoded replies that are ready to send.
    out: Encoder,
    /// Encoded replies that come after a reply that is not known yet.
    held: Encoder,
    /// The replies that follow `out`, in order. Empty if no write is in flight.
    order: Vec<ReplyPart>,
    metrics: Metrics,
}

#[derive(Debug, Clone, Copy)]
enum ReplyPart {
    /// The bytes of `held` up to the offset `end`.
    Held { end: usize },
    /// The reply to the next write.
    Write(WriteReply),
    /// The sum of the replies to this many writes.
    Sum(usize),
    /// No reply for this many writes.
    Silent(usize),
}

/// The maximum capacity that an encoder keeps for the next batch, in bytes.
const CAPACITY_KEPT_MAX: usize = 64 << 10;

impl Replies {
    pub(crate) fn new(metrics: Metrics) -> Self {
        let (out, held) = Default::default();
        Self { out, held, order: Vec::new(), metrics }
    }

    /// Encodes a reply in its place in the order.
    pub(crate) fn encode(&mut self, encode: impl FnOnce(&mut Encoder)) {
        encode(self.place());
        self.placed();
    }

    /// The encoder for the next reply. A call to [`Replies::placed`] must follow.
    pub(crate) fn place(&mut self) -> &mut Encoder {
        if self.order.is_empty() { &mut self.out } else { &mut self.held }
    }

    /// Records that a reply was written to the encoder from [`Replies::place`].
    pub(crate) fn placed(&mut self) {
        let end = self.held.len();
        match self.order.last_mut() {
            None => {}
            Some(ReplyPart::Held { end: last }) => *last = end,
            Some(_) => self.order.push(ReplyPart::Held { end }),
        }
    }

    pub(crate) fn error(&mut self, error: &dyn std::fmt::Display) {
        self.metrics.on_error();
        self.encode(|encoder| encoder.error(error));
    }

    /// Appends a reply that is already encoded.
    pub(crate) fn encoded(&mut self, reply: &[u8]) {
        self.count_if_error(reply);
        self.encode(|encoder| encoder.raw(reply));
    }

    fn count_if_error(&self, reply: &[u8]) {
        if reply.starts_with(b"-") {
            self.metrics.on_error();
        }
    }

    /// The version of the protocol that the client uses.
    pub(crate) const fn protocol(&self) -> Protocol {
        self.out.protocol
    }

    /// Reserves a place for the reply to the next write.
    pub(crate) fn expect(&mut self, shown: WriteReply) {
        self.order.push(ReplyPart::Write(shown));
    }

    /// Reserves a place for the sum of the replies to the next `writes` writes.
    pub(crate) fn expect_sum(&mut self, writes: usize) {
        self.order.push(ReplyPart::Sum(writes));
    }

    /// Records that the next `writes` writes get no reply.
    pub(crate) fn expect_nothing(&mut self, writes: usize) {
        self.order.push(ReplyPart::Silent(writes));
    }

    /// Whether replies to writes are expected.
    pub(crate) fn is_expecting(&self) -> bool {
        !self.order.is_empty()
    }

    /// Inserts the replies to the writes in their places, and releases all held replies.
    pub(crate) fn fill_in(&mut self, outcomes: impl IntoIterator<Item = WriteResult>) {
        let mut outcomes = outcomes.into_iter();
        let mut start = 0;
        for part in std::mem::take(&mut self.order) {
            let result = match part {
                ReplyPart::Held { end } => {
                    let held = self.held.bytes().get(start..end);
                    self.out.raw(held.unwrap_or_default());
                    start = end;
                    Ok(())
                }
                ReplyPart::Write(shown) => {
                    let outcome = outcomes.next().unwrap_or_else(|| Err(no_outcome()));
                    if let Ok(StringReply::Encoded { reply, .. }) = &outcome {
                        self.count_if_error(reply);
                    }
                    outcome
                        .map_err(Into::into)
                        .and_then(|it| encode_reply(&mut self.out, it, shown))
                }
                ReplyPart::Sum(count) => encode_sum(&mut self.out, outcomes.by_ref().take(count)),
                ReplyPart::Silent(count) => {
                    outcomes.by_ref().take(count).for_each(drop);
                    Ok(())
                }
            };
            if let Err(error) = result {
                self.error(&error);
            }
        }
        self.held.clear(CAPACITY_KEPT_MAX);
    }

    /// The number of bytes that are waiting to be sent.
    pub(crate) fn len(&self) -> usize {
        self.out.len() + self.held.len()
    }

    /// The replies that are ready to send.
    pub(crate) const fn ready(&self) -> &Encoder {
        &self.out
    }

    /// Records that the ready replies have been sent.
    pub(crate) fn sent(&mut self) {
        self.metrics.on_sent(self.out.len());
        self.out.clear(CAPACITY_KEPT_MAX);
    }

    /// Whether the encoders keep more memory than a few small replies need.
    pub(crate) fn has_large_buffers(&self) -> bool {
        self.out.bytes().capacity() + self.held.bytes().capacity() > CAPACITY_KEPT_MAX / 4
    }

    /// Frees the encoders' memory. All replies must have been sent.
    pub(crate) fn free_buffers(&mut self) {
        self.out.clear(0);
        self.held.clear(0);
    }

    /// Makes held replies use the protocol version that the client selected.
    pub(crate) const fn align_protocols(&mut self) {
        self.held.protocol = self.out.protocol;
    }
}

/// Encodes the reply to a write.
///
/// # Errors
/// The reason why the write was rejected.
pub(crate) fn encode_reply(
    encoder: &mut Encoder,
    outcome: StringReply,
    shown: WriteReply,
) -> Result<(), ReplyError> {
    match (outcome, shown) {
        (StringReply::Encoded { reply, .. }, _) => encoder.raw(&reply),
        (StringReply::Refused(refusal), _) => return Err(refusal.into()),
        (_, WriteReply::Ok) => encoder.ok(),
        (StringReply::Nil, WriteReply::Restored) => return Err(ReplyError::KeyTaken),
        (StringReply::Ok, WriteReply::OneOrZero) => encoder.integer(1),
        (StringReply::Nil, WriteReply::OneOrZero) => encoder.integer(0),
        (StringReply::Ok, _) => encoder.ok(),
        (StringReply::Nil, WriteReply::Plain) => encoder.null(),
        (StringReply::Integer(number), _) => encoder.integer(number),
        (StringReply::Bulk(value), _) => encoder.bulk(&value),
        (StringReply::Numbers(numbers), _) => {
            encoder.array(numbers.len());
            for number in numbers {
                match number {
                    Some(number) => encoder.integer(number),
                    None => encoder.null(),
                }
            }
        }
    }
    Ok(())
}

/// Encodes the sum of the replies to several writes. Consumes all outcomes.
///
/// # Errors
/// As in [`join_parts`], an error claims that nothing was written only if that is true of every
/// write.
fn encode_sum(
    encoder: &mut Encoder,
    outcomes: impl Iterator<Item = WriteResult>,
) -> Result<(), ReplyError> {
    let parts = outcomes.map(|outcome| match outcome {
        Ok(StringReply::Integer(number)) => (ShardId::default(), Ok(number)),
        Ok(reply) => match Reply::of(&reply) {
            Some(Reply::Integer(number)) => (ShardId::default(), Ok(number)),
            Some(Reply::Error(reason)) => {
                (ShardId::default(), Err(RequestError::Internal { reason }))
            }
            _ => (ShardId::default(), Ok(0)),
        },
        Err(error) => (shard_of(&error), Err(error)),
    });
    encoder.integer(join_parts(parts, i64::saturating_add).unwrap_or(Ok(0))?);
    Ok(())
}

/// The shard that an error refers to.
fn shard_of(error: &RequestError) -> ShardId {
    match error {
        RequestError::Busy { shard } | RequestError::ShardUnavailable { shard, .. } => *shard,
        _ => ShardId::default(),
    }
}

fn no_outcome() -> RequestError {
    RequestError::Internal { reason: "a write got no reply".into() }
}

#[cfg(test)]
mod tests {
    use breccia_types::ShardId;

    use super::*;

    #[test]
    fn replies_after_a_write_wait_for_its_reply() {
        let mut replies = Replies::new(Metrics::default());
        replies.encode(|encoder| encoder.integer(1));
        replies.expect(WriteReply::Plain);
        replies.encode(|encoder| encoder.integer(2));
        replies.encode(|encoder| encoder.integer(3));
        replies.expect_sum(2);
        replies.expect_nothing(1);
        replies.encode(|encoder| encoder.integer(4));
        assert_eq!(replies.ready().bytes().as_ref(), b":1\r\n");
        let number = |number| Ok(StringReply::Integer(number));
        replies.fill_in([Ok(StringReply::Ok), number(20), number(3), number(9)]);
        let all = b":1\r\n+OK\r\n:2\r\n:3\r\n:23\r\n:4\r\n";
        assert_eq!(replies.ready().bytes().as_ref(), all);
        assert!(!replies.is_expecting());
    }

    #[test]
    fn a_sum_that_fails_takes_no_reply_from_the_writes_after_it() {
        let mut replies = Replies::new(Metrics::default());
        replies.expect_sum(3);
        replies.expect(WriteReply::Plain);
        let number = |number| Ok(StringReply::Integer(number));
        let refused = || Err(RequestError::CrossSlot);
        replies.fill_in([refused(), refused(), refused(), number(7)]);
        let all = format!("-{}\r\n:7\r\n", ReplyError::CrossSlot);
        assert_eq!(replies.ready().bytes().as_ref(), all.as_bytes());
    }

    /// A DEL had removed one key of two, and said that nothing was done.
    #[test]
    fn a_sum_of_which_a_part_was_done_does_not_claim_that_nothing_was() {
        let mut replies = Replies::new(Metrics::default());
        replies.expect_sum(2);
        let shard = ShardId::new(3);
        replies.fill_in([Ok(StringReply::Integer(1)), Err(RequestError::Busy { shard })]);
        let told = String::from_utf8_lossy(replies.ready().bytes()).into_owned();
        assert!(told.starts_with("-TIMEOUT ") && told.contains("may or may not"), "{told}");
    }

    #[test]
    fn a_write_that_fails_is_an_error_in_its_place() {
        let mut replies = Replies::new(Metrics::default());
        replies.expect(WriteReply::OneOrZero);
        replies.expect(WriteReply::OneOrZero);
        replies.fill_in([Err(RequestError::CrossSlot), Ok(StringReply::Nil)]);
        let all = format!("-{}\r\n:0\r\n", ReplyError::CrossSlot);
        assert_eq!(replies.ready().bytes().as_ref(), all.as_bytes());
    }
}
